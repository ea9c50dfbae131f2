//! The process of a node or a sidecar, and its command line.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::wait::in_call_time;
use super::{binary, panics};
use crate::environment::clean_command;

/// The lines of each log that a failed test shows.
const TAIL_LINES: usize = 12;

/// `launcher` is empty, or a command that gets the binary and its arguments appended. The default binary is cargo's.
pub(super) fn command(
    launcher: &[String],
    binary: Option<&Path>,
    env: &[(String, String)],
) -> Command {
    let mut words: Vec<OsString> = launcher.iter().map(Into::into).collect();
    words.push(binary.map_or_else(|| binary::path().into(), Into::into));
    let mut command = clean_command(&words[0]);
    command.args(&words[1..]).envs(env.iter().cloned());
    command
}

pub(super) fn owned(words: &[impl AsRef<str>]) -> Vec<String> {
    words.iter().map(|word| word.as_ref().to_owned()).collect()
}

/// Keeps one log over all restarts. Dropping it kills the process, and fails the test if the process has panicked.
pub(super) struct Process {
    pub log: PathBuf,
    child: Option<Child>,
}

impl Process {
    pub fn new(log: PathBuf) -> Self {
        Self { log, child: None }
    }

    pub fn start(&mut self, command: &mut Command) {
        assert!(!self.is_started(), "{command:?} runs already");
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&self.log);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(log.expect("the log can be written"));
        self.child = Some(command.spawn().expect("the binary can be started"));
    }

    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the process runs").id()
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(self.child.as_ref().expect("the process runs"));
        kill_process(pid, signal).expect("the process is ours");
        // Linux hands this signal to one thread, and the others go on until that thread gets a CPU.
        if signal == Signal::STOP {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            retry_on_intr(|| waitid(WaitId::Pid(pid), options)).expect("the process is ours");
        }
    }

    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the process runs");
        child.kill().expect("the process is ours");
        child.wait().expect("the process is ours");
    }

    /// Polls, because a blocking wait would keep a test that has given up from killing the process.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        in_call_time(async {
            loop {
                let child = self.child.as_mut().expect("the process runs");
                if let Some(status) = child.try_wait().expect("the process is ours") {
                    self.child = None;
                    return status;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
        .await
    }

    pub fn read_log(&self) -> String {
        let bytes = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub fn log_tail(&self) -> String {
        let log = self.read_log();
        let lines: Vec<&str> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(TAIL_LINES)..];
        format!("\n-- {}\n{}", self.log.display(), tail.join("\n"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have ended by itself.
            child.kill().ok();
            child.wait().ok();
        }
        if std::thread::panicking() && self.log.exists() {
            eprintln!("{}", self.log_tail());
        }
        panics::none_in(&self.log);
    }
}
