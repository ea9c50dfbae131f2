//! Starts processes and ends them when their guard is dropped.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rand::RngExt;
use rustix::process::{Pid, Signal, kill_process};
use sidelock::platform::clock::{BootClock, Clock};

pub const READY_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// A child process that is killed when this value is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
}

impl Process {
    /// The output of the process goes to the file `name`.
    pub fn start(folder: &Path, name: &str, command: &mut Command) -> anyhow::Result<Self> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(folder.join(format!("{name}.log")))?;
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("{}", command.get_program().display()))?;
        Ok(Self { child })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process, unless it has ended.
    pub fn kill(&mut self) {
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }
        self.signal(Signal::KILL);
        if let Err(error) = self.child.wait() {
            eprintln!("waiting for {}: {error}", self.child.id());
        }
    }

    /// Ends the process with SIGTERM, and fails unless it exits with 0.
    pub fn terminate(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM);
        let status = self.child.wait()?;
        ensure!(status.success(), "process {}: {status}", self.pid());
        Ok(())
    }

    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        // The pid still belongs to this child, because nobody has waited for it.
        if let Some(Err(error)) = pid.map(|pid| kill_process(pid, signal)) {
            eprintln!("{signal:?} to {}: {error}", self.child.id());
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A free port below the range that the kernel uses for outgoing connections.
pub fn free_port() -> u16 {
    loop {
        let port = rand::rng().random_range(12_000..32_000);
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// Calls `ready` until it returns true.
pub async fn wait_for(what: &str, mut ask: impl AsyncFnMut() -> bool) -> anyhow::Result<()> {
    let until = BootClock.now() + READY_WITHIN;
    while !ask().await {
        if BootClock.now() >= until {
            bail!("{what} is not ready after {READY_WITHIN:?}");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// If the command fails, the error is its standard error, in one line.
pub fn run_to_end(command: &mut Command) -> anyhow::Result<()> {
    let output = command.stdin(Stdio::null()).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), errors.trim().replace('\n', " "));
    Ok(())
}

/// The first line of a command's output.
pub fn first_line(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let text = text.unwrap_or_default();
    text.lines().next().unwrap_or("unknown").trim().to_owned()
}
