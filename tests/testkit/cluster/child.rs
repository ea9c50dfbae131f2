//! Blocking waits for a child process and its pipes. Each fails the test after [`CALL_MAX`].

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc;

use rustix::process::{Pid, Signal, kill_process};

use super::wait::{CALL_MAX, poll_blocking};

/// Kills a process that does not end in time, and returns [`io::ErrorKind::TimedOut`].
pub trait TimedCommand {
    /// Always captures stdout and stderr, and gives the process no input. For other streams, use [`TimedChild`].
    fn output_in_time(&mut self) -> io::Result<Output>;
    fn status_in_time(&mut self) -> io::Result<ExitStatus>;
}

impl TimedCommand for Command {
    fn output_in_time(&mut self) -> io::Result<Output> {
        self.stdout(Stdio::piped()).stderr(Stdio::piped());
        self.stdin(Stdio::null()).spawn()?.output_in_time()
    }

    fn status_in_time(&mut self) -> io::Result<ExitStatus> {
        self.spawn()?.wait_in_time()
    }
}

/// As [`TimedCommand`]. Both methods close stdin first, as those of [`Child`] do.
pub trait TimedChild {
    fn wait_in_time(&mut self) -> io::Result<ExitStatus>;
    fn output_in_time(self) -> io::Result<Output>;
}

impl TimedChild for Child {
    fn wait_in_time(&mut self) -> io::Result<ExitStatus> {
        drop(self.stdin.take());
        poll_blocking(CALL_MAX, || self.try_wait().transpose()).unwrap_or_else(|| {
            self.kill()?;
            Err(io::ErrorKind::TimedOut.into())
        })
    }

    fn output_in_time(self) -> io::Result<Output> {
        let pid = Pid::from_child(&self);
        on_thread(|| self.wait_with_output()).unwrap_or_else(|| {
            kill_process(pid, Signal::KILL)?;
            Err(io::ErrorKind::TimedOut.into())
        })
    }
}

/// A pipe whose reads panic if nothing arrives in time. An error would not end a loop that skips unreadable lines.
pub struct TimedPipe<P>(pub P);

impl<P: Read + AsFd> Read for TimedPipe<P> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if rustix::io::ioctl_fionread(&self.0)? > 0 {
            return self.0.read(buffer);
        }
        let mut pipe = File::from(self.0.as_fd().try_clone_to_owned()?);
        let mut bytes = vec![0; buffer.len()];
        let read = on_thread(move || pipe.read(&mut bytes).map(|count| (bytes, count)));
        let (bytes, count) = read.expect("the process should write in time")?;
        buffer[..count].copy_from_slice(&bytes[..count]);
        Ok(count)
    }
}

/// Returns `None` if the call still blocks after [`CALL_MAX`].
fn on_thread<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (sender, result) = mpsc::sync_channel(1);
    std::thread::spawn(move || sender.send(call()).ok());
    result.recv_timeout(CALL_MAX).ok()
}
