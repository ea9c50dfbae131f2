//! Measures the processor time of a process. Elapsed time is no measure on a busy machine.

use std::path::Path;
use std::time::Duration;

use sidelock_platform::clock::{BootClock, Clock};

/// Long enough that a short burst of work does not matter.
const WINDOW: Duration = Duration::from_secs(2);
/// The part of a processor that an idle process may use.
const IDLE: f64 = 0.1;
/// The log lines that an idle process may write in a window.
const LINES: usize = 3;
/// The process must be idle after this many windows.
const WINDOWS: usize = 15;

/// The processor time since the start of the process, in seconds.
fn used(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process lives");
    let (_, fields) = stat.rsplit_once(')').expect("a name in parentheses");
    // User and system time, in hundredths of a second.
    let ticks = fields.split_whitespace().skip(11).take(2);
    let ticks: f64 = ticks
        .map(|field| field.parse::<f64>().expect("a number"))
        .sum();
    ticks / 100.0
}

fn lines(log: &Path) -> usize {
    let log = std::fs::read_to_string(log).expect("the log is readable");
    log.lines().count()
}

/// Waits until a process uses little processor time and writes few log lines.
pub async fn until_idle(what: &str, pid: u32, log: &Path) {
    let mut measured = Vec::new();
    for _ in 0..WINDOWS {
        let (began, before, lines_before) = (BootClock.now(), used(pid), lines(log));
        tokio::time::sleep(WINDOW).await;
        let share = (used(pid) - before) / BootClock.now().since(began).as_secs_f64();
        let written = lines(log) - lines_before;
        if share <= IDLE && written <= LINES {
            return;
        }
        measured.push((share, written));
    }
    panic!("{what}: parts of a core and lines in each {WINDOW:?}: {measured:.2?}");
}
