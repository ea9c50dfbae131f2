//! Decides who blocked a wait: the party that held the lock for the greatest part of it, and that party's longest hold in it.
//!
//! The longest hold alone would acquit a service that fills a queue with short holds. The page has the same rule, and both are
//! tested with `tests/component/blame_cases.json`. Only locks with waiters are followed, and no cost grows with their number.

use std::collections::BTreeMap;
use std::time::Duration;

pub use crate::hold_periods::Hold;
use crate::hold_periods::HoldPeriods;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimSummary, LockRequest, Mode};
use sidelock_table::id::{LockName, SessionId};
use sidelock_table::views::contention::ReportedHold;

/// Parties for each lock, and periods for each party.
const FULL_DETAIL: (usize, usize) = (8, 32);
/// The same when the memory is used up. A lock then takes about as much as its holder and its waiter.
const LEAST_DETAIL: (usize, usize) = (2, 1);

/// A hold on one of a waiter's locks, by its position among them.
pub type IndexedHold = (usize, Hold);

/// The hold to blame for a wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blame {
    pub lock_index: usize,
    pub hold: Hold,
    /// How much of the wait the hold took.
    pub blocked_for: Duration,
    /// For how much of the wait its party held the lock.
    pub party_time: Duration,
}

impl Blame {
    /// Compares the blame for different locks of a claim. Other readers of a lock come last, because they alone block no reader.
    pub fn rank(&self, locks: &[LockRequest]) -> impl Ord + use<> {
        let reads = locks.len() > 1 && locks[self.lock_index].mode == Mode::Shared;
        (
            !(reads && self.hold.is_shared),
            self.party_time,
            self.blocked_for,
        )
    }
}

impl Hold {
    pub fn into_report(self, now: Instant, lock_index: usize) -> ReportedHold {
        ReportedHold {
            lock_index: u32::try_from(lock_index).unwrap_or(u32::MAX),
            claim: self.claim,
            is_shared: self.is_shared,
            began_ago: now.since(self.start),
            ended_ago: now.since(self.end),
        }
    }

    pub fn from_report(now: Instant, report: ReportedHold) -> IndexedHold {
        let hold = Self {
            claim: report.claim,
            is_shared: report.is_shared,
            start: earlier_by(now, report.began_ago),
            end: earlier_by(now, report.ended_ago),
        };
        (report.lock_index as usize, hold)
    }
}

/// Not before the boot.
pub fn earlier_by(at: Instant, time: Duration) -> Instant {
    Instant::from_boot(at.since_boot().saturating_sub(time))
}

/// The past holds of the locks that have waiters. Beyond `BYTES_MAX`, it keeps less detail.
#[derive(Debug, Default)]
pub struct HoldLog<const BYTES_MAX: usize> {
    locks: BTreeMap<LockName, LockHolds>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct LockHolds {
    waiters: usize,
    parties: Vec<HoldPeriods>,
    /// The session of the last turn, unless another session has held the lock since.
    last_turn: Option<SessionId>,
}

impl<const BYTES_MAX: usize> HoldLog<BYTES_MAX> {
    pub fn add_waiter(&mut self, locks: &[LockRequest]) {
        for lock in locks {
            self.locks.entry(lock.name.clone()).or_default().waiters += 1;
        }
    }

    pub fn remove_waiter(&mut self, locks: &[LockRequest]) {
        for LockRequest { name, .. } in locks {
            let Some(lock) = self.locks.get_mut(name) else {
                continue;
            };
            lock.waiters -= 1;
            if lock.waiters == 0 {
                self.bytes -= lock.parties.iter().map(HoldPeriods::bytes).sum::<usize>();
                self.locks.remove(name);
            }
        }
    }

    pub fn has_waiters(&self, lock: &LockName) -> bool {
        self.locks.contains_key(lock)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Calls `hold` only if the lock has waiters.
    pub fn record(&mut self, lock: &LockName, hold: impl FnOnce() -> Hold) {
        let Some(lock) = self.locks.get_mut(lock) else {
            return;
        };
        let (hold, parties) = (hold(), &mut lock.parties);
        lock.last_turn.take_if(|it| *it != hold.claim.claim.session);
        if hold.end <= hold.start {
            return;
        }
        let (parties_max, periods_max) = if self.bytes < BYTES_MAX {
            FULL_DETAIL
        } else {
            LEAST_DETAIL
        };
        let known = parties.iter().position(|it| is_party_of(it, &hold));
        let mut party = known.map(|index| parties.remove(index)).unwrap_or_default();
        while parties.len() >= parties_max
            && let Some(index) = least_to_blame(parties, hold.end)
        {
            self.bytes -= parties.remove(index).bytes();
        }
        self.bytes -= party.bytes();
        party.add(hold, periods_max);
        self.bytes += party.bytes();
        parties.push(party);
    }

    /// Returns whether the lock may have had holds since the session's last turn that were not its own.
    pub fn start_turn(&mut self, lock: &LockName, session: SessionId) -> bool {
        let lock = self.locks.get_mut(lock);
        lock.is_some_and(|it| it.last_turn.replace(session) != Some(session))
    }

    /// For a wait from `since` until `now`. `lasting` has the oldest present hold of some of the locks.
    pub fn blame(
        &self,
        locks: &[LockRequest],
        since: Instant,
        now: Instant,
        lasting: &[IndexedHold],
    ) -> Option<Blame> {
        let each = locks.iter().enumerate().filter_map(|(lock_index, lock)| {
            let parties = self.locks.get(&lock.name).map_or(&[][..], |it| &it.parties);
            let lasting = lasting.iter().find(|(index, _)| *index == lock_index);
            let (party_time, hold) = worst_party(parties, since, now, lasting.map(|it| &it.1))?;
            Some(Blame {
                lock_index,
                hold: hold.clone(),
                blocked_for: hold.overlap(since, now),
                party_time,
            })
        });
        each.max_by_key(|it| it.rank(locks))
    }
}

/// For how long that party held the lock, and its longest hold.
fn worst_party<'a>(
    parties: &'a [HoldPeriods],
    since: Instant,
    now: Instant,
    lasting: Option<&'a Hold>,
) -> Option<(Duration, &'a Hold)> {
    let overlap = |hold: &Hold| hold.overlap(since, now);
    let known = parties.iter().filter_map(|party| {
        let lasting = lasting.filter(|it| is_party_of(party, it));
        let before = party.held_between(since, lasting.map_or(now, |it| it.start));
        let longest = party
            .holds_since(since)
            .chain(lasting)
            .max_by_key(|it| overlap(it))?;
        Some((before + lasting.map_or(Duration::ZERO, overlap), longest))
    });
    known
        .chain(lasting.map(|it| (overlap(it), it)))
        .filter(|(_, hold)| !overlap(hold).is_zero())
        .max_by_key(|(time, hold)| (*time, overlap(hold)))
}

fn least_to_blame(parties: &[HoldPeriods], now: Instant) -> Option<usize> {
    let shares = parties.iter().map(|it| it.greatest_share(now)).enumerate();
    Some(shares.min_by(|a, b| a.1.total_cmp(&b.1))?.0)
}

fn is_party_of(party: &HoldPeriods, hold: &Hold) -> bool {
    party.claim().map(party_name) == Some(party_name(&hold.claim))
}

/// The service, or else the program, the owner that the app has named, or the sidecar.
pub fn party_name(claim: &ClaimSummary) -> &str {
    let info = &claim.info;
    let of_app = info
        .app
        .iter()
        .flat_map(|app| [&*app.service, &*app.program]);
    let is_named = !info.owner.is_implicit() && info.owner.as_str() != info.claim_id.as_str();
    let mut names = of_app.chain(is_named.then(|| info.owner.as_str()));
    names
        .find(|name| !name.is_empty())
        .unwrap_or(&claim.identity)
}
