//! Limits the commands of an entry by the time that the leader's processor needs for them.
//!
//! A request waits for the entry that is being written. On a leader that gets a twentieth of a processor, a full entry takes a
//! second. The time for disks and network does not count: it is the same for a small entry, which would only lower the rate.

use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};

/// Commands of one entry on a healthy leader.
pub const ENTRY_COMMANDS_MAX: usize = 4_096;
/// Smaller entries would not be quicker, because each entry has a cost of its own.
pub const ENTRY_COMMANDS_MIN: usize = 64;
/// The work for one entry. A healthy leader needs less for [`ENTRY_COMMANDS_MAX`] commands. A throttled process is stopped once in
/// 100 ms, so much shorter entries would not commit sooner.
const ENTRY_WORK_MAX: Duration = Duration::from_millis(60);
/// The weight of earlier entries. A throttled process is stopped during some entries only, so one entry says little.
const DECAY: f64 = 0.75;
/// More time for one entry means that the process was paused. Entries must not stay small for long after that.
const COUNTED_WORK_MAX: Duration = Duration::from_secs(1);

/// Moving sums over the last entries.
#[derive(Debug, Default)]
pub struct EntryLimit {
    commands: f64,
    work: Duration,
}

impl EntryLimit {
    /// The leader has needed `work` to collect, apply and answer so many commands. `work` includes the time in which the
    /// process was not scheduled.
    pub fn record(&mut self, commands: usize, work: Duration) {
        self.commands = self.commands * DECAY + commands as f64;
        self.work = self.work.mul_f64(DECAY) + work.min(COUNTED_WORK_MAX);
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "positive, and the cast saturates"
    )]
    pub fn commands_max(&self) -> usize {
        if self.work.is_zero() || ignores_work() {
            return ENTRY_COMMANDS_MAX;
        }
        let fitting = self.commands * ENTRY_WORK_MAX.div_duration_f64(self.work);
        (fitting as usize).clamp(ENTRY_COMMANDS_MIN, ENTRY_COMMANDS_MAX)
    }
}

/// A slow leader writes smaller entries.
fn ignores_work() -> bool {
    mutants::is_active(Mutant::SlowLeaderFillsEntries)
}
