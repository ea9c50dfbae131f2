//! The command of `sidelock run`, with all processes that it starts.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, kill_process_group};
use tokio::sync::watch;
use tokio::time::timeout;

use super::signals::ReceivedSignal;
use crate::cli::exit::{CANNOT_EXECUTE, COMMAND_NOT_FOUND, FAILED, Failure};
use crate::platform::backoff::Backoff;
use crate::platform::os::{OperatingSystem as _, Os, Process};
use crate::platform::process_tree::ProcessTree;

/// Shortest and longest pause between two checks for remaining processes. When a process becomes a daemon, no event
/// reports it.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(10);
const POLL_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The running command.
///
/// Without a terminal, it gets a process group of its own. A signal to our group then reaches it only once, through us, and
/// all its processes at the same time. On a terminal it stays in our group, as with flock(1), because shells hand over the
/// terminal, stop and continue whole groups.
pub struct Child {
    pid: Pid,
    process_group: i32,
    tree: ProcessTree,
    /// The exit code of the command, once it has one. The channel reports a change whenever any child has ended.
    exit_code: watch::Sender<Option<u8>>,
}

impl Child {
    /// Starts the command, with these environment variables added.
    pub fn start(
        command: &[OsString],
        variables: &[(&str, String)],
        on_terminal: bool,
    ) -> Result<Self, Failure> {
        let (program, arguments) = command.split_first().expect("clap requires a command");
        let tree = ProcessTree::watch();
        let start = |mut process: Command| {
            process.args(arguments);
            process.envs(variables.iter().map(|(key, value)| (*key, value)));
            if !on_terminal {
                process.process_group(0);
            }
            process.spawn()
        };
        let started = start(Command::new(program)).or_else(|error| {
            if error.raw_os_error() != Some(Errno::NOEXEC.raw_os_error()) {
                return Err(error);
            }
            // Shells and execvp(3) run a script without `#!` with sh.
            let mut shell = Command::new("/bin/sh");
            shell.arg(program);
            start(shell)
        });
        let process = started.map_err(|error| {
            let code = match error.kind() {
                ErrorKind::NotFound => COMMAND_NOT_FOUND,
                _ => CANNOT_EXECUTE,
            };
            Failure::new(code, format_args!("{}: {error}", program.to_string_lossy()))
        })?;
        let command = Pid::from_raw(process.id().cast_signed()).expect("no child has the id 0");
        let child = Self {
            pid: command,
            process_group: match on_terminal {
                true => Os::current_process().map_or(0, |it| it.group),
                false => command.as_raw_pid(),
            },
            tree,
            exit_code: watch::Sender::new(None),
        };
        child.spawn_reaper().map_err(|error| {
            child.signal(Signal::KILL);
            Failure::new(FAILED, error)
        })?;
        Ok(child)
    }

    /// Starts a thread that collects the exit codes of all children, as process 1 of a container has to do anyway.
    fn spawn_reaper(&self) -> io::Result<()> {
        let (command, ended) = (self.pid, self.exit_code.clone());
        let reap = move || {
            loop {
                match rustix::process::wait(WaitOptions::empty()) {
                    Ok(Some((id, status))) => ended.send_modify(|code| {
                        if id == command {
                            *code = Some(exit_code(status));
                        }
                    }),
                    Ok(None) | Err(Errno::INTR) => {}
                    // No child is left, so nobody can leave us an orphan either.
                    Err(_) => return,
                }
            }
        };
        std::thread::Builder::new().spawn(reap).map(drop)
    }

    /// Waits until the command and all processes that it started have ended. Returns the exit code of the command.
    pub async fn wait(&self) -> u8 {
        let mut ended = self.exit_code.subscribe();
        let code = ended.wait_for(Option::is_some).await;
        let code = code.map_or(FAILED, |code| code.unwrap_or(FAILED));
        let mut backoff = Backoff::new(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
        while !self.processes().is_empty() {
            // Check after the pause, or as soon as a child has ended.
            timeout(backoff.advance(), ended.changed()).await.ok();
        }
        code
    }

    /// Forwards a signal to the process group of the command; if the command itself has ended, to all remaining processes.
    pub fn forward(&self, received: ReceivedSignal) {
        match received.signal {
            // Background processes of a shell ignore these two.
            Signal::INT | Signal::QUIT if self.has_exited() => self.signal_all(Signal::TERM),
            // The terminal has already sent it to the whole group.
            _ if received.from_terminal => {}
            signal if self.has_exited() => self.signal_all(signal),
            signal => self.signal(signal),
        }
    }

    /// Sends SIGTERM now, and SIGKILL after `grace` to all processes that remain.
    pub async fn terminate(&self, grace: impl Future<Output = ()>) {
        self.signal_all(Signal::TERM);
        // A stopped process handles SIGTERM only after it continues.
        self.signal_all(Signal::CONT);
        tokio::select! {
            biased;
            _code = self.wait() => return,
            () = grace => {}
        }
        let mut backoff = Backoff::new(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
        loop {
            self.signal_all(Signal::KILL);
            // The next round also ends processes that were started in the meantime.
            if timeout(backoff.advance(), self.wait()).await.is_ok() {
                return;
            }
        }
    }

    fn has_exited(&self) -> bool {
        self.exit_code.borrow().is_some()
    }

    fn processes(&self) -> Vec<Process> {
        self.tree.processes_of(self.pid)
    }

    /// Signals the process group of the command.
    fn signal(&self, signal: Signal) {
        // After the command has ended, the system may reuse its id for a group of other processes.
        if self.process_group == self.pid.as_raw_pid() && !self.has_exited() {
            // Processes of other users cannot be signalled, neither here nor below.
            kill_process_group(self.pid, signal).ok();
            return;
        }
        for process in self.processes() {
            if process.group == self.process_group {
                kill_process(process.id, signal).ok();
            }
        }
    }

    /// Also signals processes in other groups, such as those that timeout(1) starts.
    fn signal_all(&self, signal: Signal) {
        // List them first: on macOS, a child can no longer be traced once the signal has ended its parent.
        let processes = self.processes();
        self.signal(signal);
        for process in processes {
            if process.group != self.process_group {
                kill_process(process.id, signal).ok();
            }
        }
    }
}

/// The exit code that a shell would report.
fn exit_code(status: WaitStatus) -> u8 {
    let signalled = || status.terminating_signal().map(|signal| 128 + signal);
    let code = status.exit_status().or_else(signalled);
    // Exit codes have 8 bits. The highest signal is 64, so 128 + 64 fits, too.
    code.and_then(|code| u8::try_from(code).ok())
        .unwrap_or(FAILED)
}
