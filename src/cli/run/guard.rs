//! The guard: a second process of this program, which stops the job if `run` dies or misses a deadline.
//!
//! The guard runs beside the command, in a process group of its own. As the command's parent, it would inherit all orphans, but it
//! would also change `$PPID`, job control, and what supervisors see, and no job could run where the guard cannot start.
//!
//! Its stdin is a socket, on which `run` sends [`Orders`]. The socket closes when `run` dies. The guard writes a byte to the socket
//! when it has started, and a byte to stdout before it signals the job.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};

use super::deadlines::SLEEP_MAX;
use super::signals;
use crate::platform::backoff::Backoff;
use crate::platform::clock::{BootClock, Clock, Instant};
use crate::platform::os::{OperatingSystem as _, Os, Process};
use crate::platform::process_tree::ProcessTree;

/// The name of the process. Without "sidelock" in it, so that `pkill -9 sidelock` leaves the guard to its work.
pub const NAME: &str = "lock-guard";
/// The only argument of the process.
pub const ARGUMENT: &str = "--guard-job";
/// Longest time that the guard leaves to `run` to send SIGTERM, so that the job does not get two.
const TERM_DELAY_MAX: Duration = Duration::from_millis(250);
/// Shortest and longest pause between two checks for remaining processes.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(5);
const POLL_PAUSE_MAX: Duration = Duration::from_secs(1);

/// One line of JSON, which replaces the one before. On macOS, the guard can be of a later release than `run`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Orders {
    pub run: ProcessRecord,
    /// `NAME=VALUE` that only the job has in its environment.
    pub variable: String,
    pub signals_command_only: bool,
    pub job: Job,
    /// Since boot. `None` if `run` has sent SIGTERM.
    pub term_at: Option<Duration>,
    /// Since boot.
    pub kill_at: Duration,
    pub grace: Duration,
}

impl Orders {
    /// When the guard has to act if no further orders come.
    fn due_at(&self) -> Instant {
        Instant::from_boot(self.term_at.map_or(self.kill_at, |term_at| {
            term_at + (self.kill_at.saturating_sub(term_at) / 4).min(TERM_DELAY_MAX)
        }))
    }
}

/// What `run` has last seen of the job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The id of the command, while the system cannot reuse it.
    command: Option<i32>,
    processes: Vec<ProcessRecord>,
}

impl Job {
    pub fn starting(command: Pid) -> Self {
        Self {
            command: Some(command.as_raw_pid()),
            processes: Vec::new(),
        }
    }

    pub fn new(command: Pid, processes: &[Process]) -> Self {
        Self {
            command: is_in_use(command, processes).then_some(command.as_raw_pid()),
            processes: processes.iter().copied().map(ProcessRecord::from).collect(),
        }
    }
}

fn is_in_use(id: Pid, processes: &[Process]) -> bool {
    let uses_it = |it: &Process| it.id == id || it.group == id.as_raw_pid();
    processes.iter().any(uses_it)
}

/// The fields of a [`Process`], in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessRecord(i32, i32, i32, i32, u64);

impl From<Process> for ProcessRecord {
    fn from(it: Process) -> Self {
        let id = it.id.as_raw_pid();
        Self(id, it.parent, it.group, it.session, it.started)
    }
}

impl ProcessRecord {
    fn process(self) -> Option<Process> {
        let Self(id, parent, group, session, started) = self;
        Some(Process {
            id: Pid::from_raw(id)?,
            parent,
            group,
            session,
            started,
        })
    }
}

/// Whether `run` has started this process as its guard.
pub fn is_requested() -> bool {
    std::env::args_os().skip(1).eq([ARGUMENT])
}

/// Returns after the death of `run`, once the job has ended.
pub fn main() -> ExitCode {
    match watch() {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn watch() -> io::Result<()> {
    // A supervisor may signal all processes of a service. The job then still needs its guard.
    signals::disregard_forwarded()?;
    Os::set_process_name(NAME);
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // If `run` is already dead, its orders can still be read.
    socket.write_all(b"\n").ok();
    let mut inbox = Inbox {
        socket: BufReader::new(socket),
        line: Vec::new(),
    };
    let (mut orders, mut is_done) = (None::<Orders>, false);
    loop {
        let due_at = orders.as_ref().filter(|_| !is_done).map(Orders::due_at);
        let event = inbox.next(due_at)?;
        if let Event::Orders(next) = event {
            (orders, is_done) = (Some(next), false);
            continue;
        }
        if let Some(orders) = &orders {
            stop_job(orders);
        }
        if matches!(event, Event::Closed) {
            return Ok(());
        }
        // `run` would replace a guard that exits.
        is_done = true;
    }
}

enum Event {
    Orders(Orders),
    Due,
    Closed,
}

struct Inbox {
    socket: BufReader<UnixStream>,
    /// The part of a line that has arrived.
    line: Vec<u8>,
}

impl Inbox {
    /// Orders that have arrived come before [`Event::Due`], because the guard itself may have been frozen.
    fn next(&mut self, due_at: Option<Instant>) -> io::Result<Event> {
        loop {
            let left = due_at.map(|it| it.since(BootClock.now()));
            let timeout = left.map(|it| it.clamp(Duration::from_millis(1), SLEEP_MAX));
            // macOS refuses this for a closed socket, whose reads do not block.
            self.socket.get_ref().set_read_timeout(timeout).ok();
            match self.socket.read_until(b'\n', &mut self.line) {
                Ok(_) if self.line.ends_with(b"\n") => {
                    let line = std::mem::take(&mut self.line);
                    return Ok(Event::Orders(serde_json::from_slice(&line)?));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if left == Some(Duration::ZERO) {
                        return Ok(Event::Due);
                    }
                }
                Ok(_) | Err(_) => return Ok(Event::Closed),
            }
        }
    }
}

/// Sends SIGTERM, unless `run` has done so, and SIGKILL after the grace. Returns when the job has ended.
fn stop_job(orders: &Orders) {
    let Some(run) = orders.run.process() else {
        return;
    };
    let kill_at = Instant::from_boot(orders.kill_at).min(BootClock.now() + orders.grace);
    let mut job = WatchedJob::new(run, orders);
    let mut processes = job.processes();
    if processes.is_empty() {
        return;
    }
    // Nobody reads it if `run` is dead.
    io::stdout().write_all(b"\n").ok();
    job.tree.keep(&processes);
    let mut needs_term = orders.term_at.is_some();
    let command = processes.iter().find(|it| Some(it.id) == job.command);
    let command = command.map(|it| it.id);
    let first = command.filter(|_| needs_term && orders.signals_command_only);
    if let Some(command) = first {
        kill_process(command, Signal::TERM).ok();
        job.tree.signal(&processes, Signal::CONT);
    }
    let mut backoff = Backoff::new(POLL_PAUSE_MIN, SLEEP_MAX);
    while !processes.is_empty() && BootClock.now() < kill_at {
        if needs_term && !processes.iter().any(|it| Some(it.id) == first) {
            job.tree.signal(&processes, Signal::TERM);
            // A stopped process handles SIGTERM only after it continues.
            job.tree.signal(&processes, Signal::CONT);
            needs_term = false;
        }
        std::thread::sleep(backoff.advance().min(kill_at.since(BootClock.now())));
        processes = job.processes();
    }
    let mut backoff = Backoff::new(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
    while !processes.is_empty() {
        job.tree.keep(&processes);
        job.tree.signal(&processes, Signal::KILL);
        std::thread::sleep(backoff.advance());
        processes = job.processes();
    }
}

struct WatchedJob {
    tree: ProcessTree,
    command: Option<Pid>,
}

impl WatchedJob {
    fn new(run: Process, orders: &Orders) -> Self {
        let mut tree = ProcessTree::watch_other(run, orders.variable.clone());
        let seen = orders.job.processes.iter().filter_map(|it| it.process());
        tree.keep(&Vec::from_iter(seen));
        let command = orders.job.command.and_then(Pid::from_raw);
        Self { tree, command }
    }

    fn processes(&mut self) -> Vec<Process> {
        let mut processes = self.tree.processes_of(self.command);
        processes.retain(|it| it.id != getpid());
        self.command = self.command.filter(|id| is_in_use(*id, &processes));
        processes
    }
}
