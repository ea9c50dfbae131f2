//! Judges what a run has observed.

use std::fmt;

use sidelock_testkit::faults::cause::{Cause, Delay, DiskCall, Role, delay_of};
use sidelock_testkit::faults::rows::{Leadership, Needs, Row};
use sidelock_testkit::sidecar::linearizability;

use crate::apps::Record;
use crate::client::Kind;
use crate::{Args, premise};

/// The times are those of [`now_ms`](crate::client::now_ms), and nodes are indexes.
pub struct Observation {
    pub record: Record,
    pub began_at: u64,
    pub healed_at: u64,
    pub ended_at: u64,
    pub first_leader: usize,
    /// The node of each later term, and since when it has served.
    pub later_leaders: Vec<(usize, u64)>,
    /// At the end of the fault.
    pub is_first_leader_unready: bool,
    pub recovery: Result<(), String>,
    /// Whether Sidelock has met each cause.
    pub evidence: Vec<(Cause, bool)>,
    pub crashed: Vec<String>,
}

pub struct Verdict {
    summary: String,
    failures: Vec<String>,
}

impl Verdict {
    /// Every run must be safe and must recover. Holders must keep their locks if the guarantee covers the fault, and if the
    /// binaries are new enough. Pauses and leaders are prescribed only for single rows.
    pub fn new(args: &Args, rows: &[&Row], seen: &Observation) -> Self {
        let (has_new_nodes, has_new_sidecars) =
            (args.old_nodes.is_none(), args.old_sidecars.is_none());
        let is_new_enough = rows.iter().all(|row| match row.needs {
            Needs::Neither if rows.len() == 1 => true,
            Needs::Nodes if rows.len() == 1 => has_new_nodes,
            Needs::Sidecars if rows.len() == 1 => has_new_sidecars,
            _ => has_new_nodes && has_new_sidecars,
        });
        let causes: Vec<Cause> = rows.iter().flat_map(|row| row.causes).copied().collect();
        let is_covered = rows.len() == 1 || premise::holds(&causes, !seen.later_leaders.is_empty());
        let must_keep_locks = is_new_enough && is_covered;

        let mut failures = seen.safety_and_recovery();
        failures.extend(seen.missed_causes(rows.len() == 1));
        if must_keep_locks {
            failures.extend(seen.lost_locks());
            failures.extend(seen.lost_shared_locks());
        }
        if let ([row], true) = (rows, has_new_nodes) {
            failures.extend(seen.wrong_leadership(row.leadership));
            failures.extend(seen.hidden_hang(row));
            if has_new_sidecars {
                failures.extend(seen.long_pause(row.pause_max));
            }
        }
        let mut summary = seen.summary();
        if !must_keep_locks {
            summary += "  (only safety and recovery)";
        }
        Self { summary, failures }
    }

    pub fn has_passed(&self) -> bool {
        self.failures.is_empty()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.summary)?;
        let mut failures = self.failures.iter();
        failures.try_for_each(|failure| write!(out, "\n    {failure}"))
    }
}

impl Observation {
    fn summary(&self) -> String {
        let record = &self.record;
        let leaders = self.later_leaders.iter();
        let leaders = leaders.map(|(node, at)| format!(", {} at {}", node + 1, self.time(*at)));
        let mut summary = format!(
            "pause {:>6}  lost {} of {}  on one connection {} of {}  leader {}{}",
            seconds(self.longest_pause().0),
            record.lost.len(),
            record.held.len(),
            record.shared_lost.len(),
            record.shared_held,
            self.first_leader + 1,
            leaders.collect::<String>(),
        );
        if record.stall_ms >= 500 {
            summary += &format!("  (the machine stalled for {})", seconds(record.stall_ms));
        }
        summary
    }

    /// Since the fault has begun.
    fn time(&self, at: u64) -> String {
        seconds(at.saturating_sub(self.began_at))
    }

    fn safety_and_recovery(&self) -> Vec<String> {
        let history = self.record.history.iter();
        let broken = history.filter_map(|(lock, grants)| {
            let why = linearizability::check(grants).err()?;
            Some(format!("UNSAFE: {lock}: {why}"))
        });
        let mut failures: Vec<String> = broken.collect();
        if self.record.history.get("contended").map_or(0, Vec::len) < 2 {
            failures.push("the rivals got too few grants to check their order".to_owned());
        }
        failures.extend(self.recovery.clone().err());
        let crashed = self.crashed.iter();
        failures.extend(crashed.map(|host| format!("{host} has crashed or panicked")));
        failures
    }

    /// In a pair, one cause can hide another one, such as a filter for a node that is killed.
    fn missed_causes(&self, needs_all: bool) -> Vec<String> {
        if !needs_all && self.evidence.iter().any(|(_, is_seen)| *is_seen) {
            return Vec::new();
        }
        let missed = self.evidence.iter().filter(|(_, is_seen)| !is_seen);
        let missed = missed.map(|(cause, _)| format!("Sidelock did not meet {cause:?}"));
        missed.collect()
    }

    fn lost_locks(&self) -> impl Iterator<Item = String> {
        let lost = self.record.lost.iter();
        lost.map(|(lock, (at, why))| format!("{lock} was lost at {}: {why}", self.time(*at)))
    }

    fn lost_shared_locks(&self) -> Option<String> {
        let lost = &self.record.shared_lost;
        let (lock, at, why) = lost.first()?;
        Some(format!(
            "{} holders on one Redis connection lost their locks, first {lock} at {}: {why}",
            lost.len(),
            self.time(*at)
        ))
    }

    fn wrong_leadership(&self, expected: Leadership) -> Option<String> {
        match (expected, &self.later_leaders[..]) {
            (Leadership::MayChange, _) | (Leadership::Stays, []) => None,
            (Leadership::Stays, _) => Some("there must be no election".to_owned()),
            (Leadership::HandsOver, [(node, at)])
                if *node != self.first_leader && *at < self.healed_at =>
            {
                None
            }
            (Leadership::HandsOver, _) => {
                Some("the leader must hand over once, while the fault lasts".to_owned())
            }
        }
    }

    fn hidden_hang(&self, row: &Row) -> Option<String> {
        let hangs = delay_of(row.causes, Role::Leader, DiskCall::Sync) == Delay::HANG;
        (hangs && !self.is_first_leader_unready)
            .then(|| "/readyz must answer 503 while a sync hangs".to_owned())
    }

    fn long_pause(&self, max_seconds: u64) -> Option<String> {
        let (pause, place) = self.longest_pause();
        let refusals = &self.record.refusals;
        (pause >= max_seconds * 1_000).then(|| {
            format!("the pause must be under {max_seconds} s: {place}; refusals: {refusals:?}")
        })
    }

    /// The longest time in which a sidecar granted no claim of some kind, and where. Delegated locks do not count, because
    /// their app waits for each release, and so for several commits when the delegation is returned.
    fn longest_pause(&self) -> (u64, String) {
        let mut longest = (0, String::new());
        let sources = self.record.grants.iter();
        for ((sidecar, kind), grants) in sources.filter(|((_, it), _)| *it != Kind::Delegated) {
            let mut from = self.began_at;
            for to in grants.iter().chain([&self.ended_at]) {
                let pause = to.saturating_sub(from);
                if pause > longest.0 {
                    let place = format!("{kind:?} at {sidecar} from {}", self.time(from));
                    longest = (pause, place);
                }
                from = from.max(*to);
            }
        }
        longest
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1_000, ms % 1_000 / 100)
}
