//! The command of `sidelock run`, with all processes that it starts.

use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, kill_process_group};
use tokio::sync::watch;
use tokio::time::timeout;

use super::args::Args;
use super::guard::Job;
use super::guard_handle::JobReporter;
use super::signals::{ReceivedSignal, signal_exit_code};
use crate::cli::exit::{CANNOT_EXECUTE, COMMAND_NOT_FOUND, FAILED, Failure};
use crate::platform::backoff::Backoff;
use crate::platform::os::{OperatingSystem as _, Os, Process};
use crate::platform::process_tree::ProcessTree;

/// Shortest and longest pause between two checks for remaining processes. When a process becomes a daemon, no event
/// reports it.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(10);
const POLL_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Signals that tell a job to stop, even if the command handles them. Others, such as SIGHUP, do so only if it dies of them.
const STOP_SIGNALS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::TERM];

/// The running command.
///
/// Without a terminal, it gets a process group of its own. A signal to our group then reaches it only once, through us, and
/// all its processes at the same time. On a terminal it stays in our group, as with flock(1), because shells hand over the
/// terminal, stop and continue whole groups.
pub struct Child {
    pid: Pid,
    process_group: i32,
    on_terminal: bool,
    signals_command_only: bool,
    tree: ProcessTree,
    guard: JobReporter,
    /// On a terminal, the last two lists of processes. Ctrl-C may have come while the later one was made.
    recent: [Vec<Process>; 2],
    /// The latest signal that was not meant to stop the job, and the processes that it did not reach.
    last_signal: Option<(Signal, Vec<Process>)>,
    /// The processes that Ctrl-C has not reached. An interactive command often goes on, so they end with it only if it fails.
    missed_by_terminal: Vec<Process>,
    /// Process groups that a signal to stop has not reached. Each gets SIGTERM when no parent is left to pass it on.
    unreached_groups: Vec<i32>,
    is_exit_noted: bool,
    /// How the command has ended, once it has. The channel reports a change whenever any child has ended.
    status: watch::Sender<Option<WaitStatus>>,
}

impl Child {
    /// Starts the command, with these environment variables added.
    pub fn start(
        args: &Args,
        variables: &[(&str, String)],
        on_terminal: bool,
        guard: JobReporter,
    ) -> Result<Self, Failure> {
        let (program, arguments) = args.command.split_first().expect("clap requires a command");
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
        guard.report(Job::starting(command));
        let mut child = Self {
            pid: command,
            process_group: match on_terminal {
                true => Os::current_process().map_or(0, |it| it.group),
                false => command.as_raw_pid(),
            },
            on_terminal,
            signals_command_only: args.signal_command_only,
            tree,
            guard,
            recent: Default::default(),
            last_signal: None,
            missed_by_terminal: Vec::new(),
            unreached_groups: Vec::new(),
            is_exit_noted: false,
            status: watch::Sender::new(None),
        };
        child.spawn_reaper().map_err(|error| {
            child.signal_all(Signal::KILL);
            Failure::new(FAILED, error)
        })?;
        Ok(child)
    }

    /// Starts a thread that collects the exit codes of all children, as process 1 of a container has to do anyway.
    fn spawn_reaper(&self) -> io::Result<()> {
        let (command, ended) = (self.pid, self.status.clone());
        let reap = move || {
            loop {
                match rustix::process::wait(WaitOptions::empty()) {
                    Ok(Some((id, status))) => ended.send_modify(|of_command| {
                        if id == command {
                            *of_command = Some(status);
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
    pub async fn wait(&mut self) -> u8 {
        let mut ended = self.status.subscribe();
        let code = self.wait_for_command().await;
        if !std::mem::replace(&mut self.is_exit_noted, true) {
            self.note_exit(code);
        }
        let mut backoff = Backoff::new(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
        loop {
            let processes = self.processes();
            if processes.is_empty() {
                return code;
            }
            self.terminate_orphaned_groups(&processes);
            // Check after the pause, or as soon as a child has ended.
            timeout(backoff.advance(), ended.changed()).await.ok();
        }
    }

    /// A terminal signals the command directly, so `run` cannot list the processes just before. It lists them now and then instead.
    async fn wait_for_command(&mut self) -> u8 {
        let mut ended = self.status.subscribe();
        let mut backoff = Backoff::new(POLL_PAUSE_MIN * 10, POLL_PAUSE_MAX);
        loop {
            tokio::select! {
                biased;
                status = ended.wait_for(Option::is_some) => return status.ok().and_then(|it| *it).map_or(FAILED, exit_code),
                () = tokio::time::sleep(backoff.advance()), if self.on_terminal => {}
            }
            self.recent.swap(0, 1);
            self.recent[1] = self.processes();
        }
    }

    /// If the command has died of a signal, the rest of the job has to end too.
    fn note_exit(&mut self, code: u8) {
        let last_signal = self.last_signal.take();
        if let Some((_, unreached)) = last_signal.filter(|it| signal_exit_code(it.0) == code) {
            self.expect_end_of(&unreached);
        }
        let missed = std::mem::take(&mut self.missed_by_terminal);
        if code != 0 {
            self.expect_end_of(&missed);
        }
        // The command can die of Ctrl-C before `run` has received its own signal.
        let from_terminal = [Signal::HUP, Signal::INT, Signal::QUIT].map(Signal::as_raw);
        let signal = self
            .status
            .borrow()
            .and_then(WaitStatus::terminating_signal);
        if self.on_terminal && signal.is_some_and(|it| from_terminal.contains(&it)) {
            let unreached = self.outside_of_group(self.recent.concat());
            self.expect_end_of(&unreached);
        }
    }

    /// Forwards a signal to the process group of the command, or to the command alone; if the command itself has ended, to all
    /// remaining processes.
    pub fn forward(&mut self, received: ReceivedSignal) {
        let signal = received.signal;
        match signal {
            // Background processes of a shell ignore these two.
            Signal::INT | Signal::QUIT if self.has_exited() => self.stop_all(),
            // The terminal has already sent it to the whole group.
            _ if received.from_terminal => {
                let unreached = self.outside_of_group(self.recent.concat());
                match STOP_SIGNALS.contains(&signal) {
                    true => self.missed_by_terminal = unreached,
                    false => self.note_signal(signal, unreached),
                }
            }
            Signal::TERM if self.has_exited() => self.stop_all(),
            _ if self.has_exited() => self.signal_all(signal),
            Signal::TSTP | Signal::CONT => {
                let processes = self.list();
                self.signal_group(&processes, signal);
            }
            _ => self.signal_running_command(signal),
        }
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self) {
        match self.signals_command_only && !self.has_exited() {
            true => self.signal_running_command(Signal::TERM),
            false => self.stop_all(),
        }
        // A stopped process handles SIGTERM only after it continues.
        self.signal_all(Signal::CONT);
    }

    /// Sends SIGKILL to all processes, and waits for their end.
    pub async fn kill(&mut self) {
        let mut backoff = Backoff::new(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
        loop {
            let processes = self.processes();
            self.tree.keep(&processes);
            self.signal_each(&processes, Signal::KILL);
            // The next round also ends processes that were started in the meantime.
            if timeout(backoff.advance(), self.wait()).await.is_ok() {
                return;
            }
        }
    }

    fn has_exited(&self) -> bool {
        self.status.borrow().is_some()
    }

    /// Lists the processes, and reports them to the guard.
    fn processes(&mut self) -> Vec<Process> {
        let processes = self.list();
        self.guard.report(Job::new(self.pid, &processes));
        processes
    }

    fn list(&mut self) -> Vec<Process> {
        let mut processes = self.tree.processes_of(Some(self.pid));
        processes.retain(|it| !self.guard.is_guard(it.id));
        processes
    }

    fn outside_of_group(&self, mut processes: Vec<Process>) -> Vec<Process> {
        processes.retain(|it| it.group != self.process_group);
        processes
    }

    fn signal_running_command(&mut self, signal: Signal) {
        // List them first: once the signal has ended their parents, some look like daemons.
        let mut processes = match STOP_SIGNALS.contains(&signal) {
            true => self.processes(),
            false => self.list(),
        };
        if self.signals_command_only {
            kill_process(self.pid, signal).ok();
        } else {
            self.signal_group(&processes, signal);
            processes = self.outside_of_group(processes);
            // On a terminal, a command such as timeout(1) leaves our group for one of its own.
            let moved = processes.extract_if(.., |it| it.group == self.pid.as_raw_pid());
            self.tree.signal(&Vec::from_iter(moved), signal);
        }
        self.note_signal(signal, processes);
    }

    fn note_signal(&mut self, signal: Signal, unreached: Vec<Process>) {
        match STOP_SIGNALS.contains(&signal) {
            true => self.expect_end_of(&unreached),
            false => self.last_signal = Some((signal, unreached)),
        }
    }

    fn expect_end_of(&mut self, unreached: &[Process]) {
        self.tree.keep(unreached);
        let groups = unreached.iter().map(|it| it.group);
        self.unreached_groups.extend(groups);
        self.unreached_groups.sort_unstable();
        self.unreached_groups.dedup();
    }

    /// A living parent, such as an inner `run`, passes the signal on itself. Many services take a second SIGTERM as an order to
    /// drop their work.
    fn terminate_orphaned_groups(&mut self, processes: &[Process]) {
        let is_orphan = |it: &Process| !processes.iter().any(|p| p.id.as_raw_pid() == it.parent);
        let has_orphan = |group: i32| {
            processes
                .iter()
                .any(|it| it.group == group && is_orphan(it))
        };
        for group in self.unreached_groups.extract_if(.., |it| has_orphan(*it)) {
            let members = processes.iter().filter(|it| it.group == group);
            self.tree.signal(members, Signal::TERM);
        }
    }

    /// Signals the process group of the command. Uses `processes` only on a terminal, or after the end of the command.
    fn signal_group(&self, processes: &[Process], signal: Signal) {
        // After the command has ended, the system may reuse its id for a group of other processes.
        if self.process_group == self.pid.as_raw_pid() && !self.has_exited() {
            // Processes of other users cannot be signalled.
            kill_process_group(self.pid, signal).ok();
            return;
        }
        let members = processes.iter().filter(|it| it.group == self.process_group);
        self.tree.signal(members, signal);
    }

    /// Sends SIGTERM to all processes.
    fn stop_all(&mut self) {
        let processes = self.processes();
        self.tree.keep(&processes);
        self.unreached_groups.clear();
        self.signal_each(&processes, Signal::TERM);
    }

    fn signal_all(&mut self, signal: Signal) {
        let processes = self.processes();
        self.signal_each(&processes, signal);
    }

    /// Also signals processes in other groups, such as those that timeout(1) starts.
    fn signal_each(&self, processes: &[Process], signal: Signal) {
        self.signal_group(processes, signal);
        let others = processes.iter().filter(|it| it.group != self.process_group);
        self.tree.signal(others, signal);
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
