//! One time window of lock contention, in bounded memory.
//!
//! The window is a ring of intervals. Each interval keeps the locks with the most waiting time, by the space-saving sketch
//! (Metwally, Agrawal and El Abbadi, 2005): when it is full, a new lock replaces the one with the least waiting time and
//! starts with that time, which is reported as `overcount`. The largest team replaces its own locks, and gives up entries to
//! smaller teams.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::blame::{Hold, earlier_by, party_name};
use sidelock_platform::clock::Instant;
use sidelock_table::collections::shares::Shares;
use sidelock_table::id::LockName;
use sidelock_table::team::Team;
use sidelock_table::views::contention::{
    ContendedLock, ContentionTotals, LOCAL_QUEUE_INTERVAL, LocalQueue, TimeWindow, WaitSample,
};

/// Most locks in one interval.
const LOCKS_MAX: usize = 256;
/// Most examples of waits for one lock in one interval.
const SAMPLES_MAX: usize = 4;
/// Most examples of waits for one lock in a report.
const SAMPLES_REPORTED: usize = 20;
/// Most parties whose blame is counted for one lock.
const BLOCKERS_MAX: usize = 4;
/// How long a sidecar's report on its queue stands, unless a new one replaces it.
const REPORT_LIFETIME: Duration = LOCAL_QUEUE_INTERVAL.saturating_mul(3);

/// A wait that has ended, with or without a grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishedWait {
    pub claim_id: Arc<str>,
    pub owner: Arc<str>,
    /// The identity of the sidecar.
    pub identity: Arc<str>,
    pub team: Team,
    pub waited: Duration,
    pub blocked_by: Option<BlamedClaim>,
    /// Empty if the request was not traced.
    pub trace_id: Arc<str>,
    pub ended_at: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlamedClaim {
    claim_id: Arc<str>,
    /// See [`party_name`]. Empty if a sidecar of an earlier release has reported the wait.
    party: Arc<str>,
    /// How much of the wait its hold took.
    blocked_for: Duration,
}

impl BlamedClaim {
    pub fn new(hold: &Hold, blocked_for: Duration) -> Self {
        Self {
            claim_id: hold.claim.info.claim_id.as_str().into(),
            party: party_name(&hold.claim).into(),
            blocked_for,
        }
    }
}

impl FinishedWait {
    pub(super) fn from_view(now: Instant, team: Team, view: WaitSample) -> Self {
        Self {
            claim_id: view.claim_id,
            owner: view.owner,
            identity: view.identity,
            team,
            waited: view.wait_time,
            blocked_by: view.blocked_by.map(|claim_id| BlamedClaim {
                claim_id,
                party: view.blocker,
                blocked_for: view.blocked_for,
            }),
            trace_id: view.trace_id,
            ended_at: earlier_by(now, view.ended_ago),
        }
    }

    pub fn into_view(self, now: Instant) -> WaitSample {
        let (blocked_by, blocker, blocked_for) = match self.blocked_by {
            Some(it) => (Some(it.claim_id), it.party, it.blocked_for),
            None => Default::default(),
        };
        WaitSample {
            claim_id: self.claim_id,
            owner: self.owner,
            identity: self.identity,
            wait_time: self.waited,
            blocked_by,
            blocker,
            blocked_for: blocked_for.min(self.waited),
            trace_id: self.trace_id,
            ended_ago: now.since(self.ended_at),
        }
    }
}

#[derive(Debug)]
pub(super) struct ContentionWindow {
    interval_count: usize,
    interval_length: Duration,
    /// Oldest first. The last one is the current interval.
    intervals: VecDeque<Interval>,
    /// When the current interval started.
    current_since: Option<Instant>,
}

impl ContentionWindow {
    pub(super) fn new(window: TimeWindow) -> Self {
        let (interval_count, seconds) = match window {
            TimeWindow::Minute => (6, 10),
            TimeWindow::TenMinutes => (10, 60),
            TimeWindow::Hour => (12, 300),
        };
        Self {
            interval_count,
            interval_length: Duration::from_secs(seconds),
            intervals: VecDeque::new(),
            current_since: None,
        }
    }

    /// The interval in which `now` lies.
    pub(super) fn current_interval(&mut self, now: Instant) -> &mut Interval {
        self.advance(now);
        self.intervals
            .back_mut()
            .expect("`advance` leaves at least one interval")
    }

    /// The interval in which an earlier time lies, unless it has left the window.
    pub(super) fn interval_at(&mut self, at: Instant) -> Option<&mut Interval> {
        let before = self.current_since?.since(at).as_nanos();
        let back = before.div_ceil(self.interval_length.as_nanos());
        self.intervals
            .iter_mut()
            .nth_back(usize::try_from(back).ok()?)
    }

    /// Adds up all intervals.
    pub(super) fn sum(
        &mut self,
        now: Instant,
    ) -> (ContentionTotals, BTreeMap<LockName, LockStats>) {
        self.advance(now);
        let mut totals = ContentionTotals::default();
        let mut locks: BTreeMap<LockName, LockStats> = BTreeMap::new();
        // Newest first, so that the examples are in that order, too.
        for interval in self.intervals.iter().rev() {
            totals.wait_time += interval.totals.wait_time;
            totals.waits += interval.totals.waits;
            totals.holds += interval.totals.holds;
            totals.recalls += interval.totals.recalls;
            totals.refused_tries += interval.totals.refused_tries;
            for (lock, stats) in &interval.locks {
                locks.entry(lock.clone()).or_default().add(stats);
            }
        }
        (totals, locks)
    }

    /// Starts the interval of `now` and drops those that have left the window. One interval more than `interval_count`
    /// stays, because the current one is incomplete.
    fn advance(&mut self, now: Instant) {
        let Some(since) = self.current_since else {
            self.current_since = Some(now);
            self.intervals.push_back(Interval::default());
            return;
        };
        let passed = now.since(since).as_millis() / self.interval_length.as_millis();
        let passed = u32::try_from(passed).unwrap_or(u32::MAX);
        for _ in 0..(passed as usize).min(self.interval_count + 1) {
            self.intervals.push_back(Interval::default());
        }
        self.current_since = Some(since + self.interval_length * passed);
        while self.intervals.len() > self.interval_count + 1 {
            self.intervals.pop_front();
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Interval {
    totals: ContentionTotals,
    locks: BTreeMap<LockName, LockStats>,
    lock_counts: Shares,
}

impl Interval {
    /// Notes how many claims wait for a lock at the moment.
    pub(super) fn record_waiters(&mut self, team: &Team, lock: &LockName, waiters: u64) {
        if let Some(stats) = self.stats_for(team, lock, Duration::ZERO) {
            stats.peak_waiters = stats.peak_waiters.max(waiters);
        }
    }

    pub(super) fn record_wait(&mut self, lock: &LockName, wait: &FinishedWait) {
        self.totals.wait_time += wait.waited;
        self.totals.waits += 1;
        if let Some(stats) = self.stats_for(&wait.team, lock, wait.waited) {
            stats.wait_time += wait.waited;
            stats.waits += 1;
            stats.longest_wait = stats.longest_wait.max(wait.waited);
            stats.blame_like(wait, wait.waited);
            stats.samples.truncate(SAMPLES_MAX - 1);
            stats.samples.push_front(wait.clone());
        }
    }

    pub(super) fn record_local_queue(
        &mut self,
        now: Instant,
        team: &Team,
        queue: &Arc<LocalQueue>,
    ) {
        let stats = match queue.waiters {
            0 => self.locks.get_mut(&queue.lock),
            _ => self.stats_for(team, &queue.lock, queue.wait_time),
        };
        if let Some(stats) = stats {
            stats.local_queue = Some((now, Arc::clone(queue)));
            stats.peak_waiters = stats.peak_waiters.max(queue.waiters);
        }
    }

    /// Counts waits that are shorter than `longest`, which was just recorded, and blames them on the same party.
    pub(super) fn record_shorter_waits(
        &mut self,
        lock: &LockName,
        longest: &FinishedWait,
        count: u64,
        sum: Duration,
    ) {
        self.totals.wait_time += sum;
        self.totals.waits += count;
        if let Some(stats) = self.locks.get_mut(lock) {
            stats.blame_like(longest, sum);
            stats.wait_time += sum;
            stats.waits += count;
        }
    }

    pub(super) fn correct_wait(
        &mut self,
        lock: &LockName,
        wait: &FinishedWait,
        corrected: &FinishedWait,
    ) {
        let waited = corrected.waited;
        let correct = |sum: Duration| sum.saturating_sub(wait.waited).saturating_add(waited);
        self.totals.wait_time = correct(self.totals.wait_time);
        let Some(stats) = self.locks.get_mut(lock) else {
            return;
        };
        stats.wait_time = correct(stats.wait_time);
        if wait.blocked_by != corrected.blocked_by {
            let party = wait.blocked_by.as_ref().map(|it| &it.party);
            if let Some((_, time)) = stats.blockers.iter_mut().find(|it| Some(&it.0) == party) {
                *time = time.saturating_sub(wait.waited);
            }
            stats.blame_like(corrected, waited);
        }
        if let Some(sample) = stats.samples.iter_mut().find(|sample| **sample == *wait) {
            sample.clone_from(corrected);
        }
        if stats.longest_wait == wait.waited || stats.longest_wait < waited {
            let samples = stats.samples.iter().map(|sample| sample.waited);
            stats.longest_wait = samples.fold(waited, Duration::max);
        }
    }

    pub(super) fn record_refused_tries(&mut self, team: &Team, lock: &LockName, count: u64) {
        self.totals.refused_tries += count;
        if let Some(stats) = self.stats_for(team, lock, Duration::ZERO) {
            stats.refused_tries += count;
        }
    }

    /// Counts a claim that held the lock and has ended.
    pub(super) fn record_hold(&mut self, lock: &LockName, held: Duration) {
        self.totals.holds += 1;
        if let Some(stats) = self.locks.get_mut(lock) {
            stats.holds += 1;
            stats.hold_time += held;
        }
    }

    pub(super) fn record_handover(&mut self, lock: &LockName, took: Duration) {
        if let Some(stats) = self.locks.get_mut(lock) {
            stats.handover_time += took;
        }
    }

    pub(super) fn record_recall(&mut self, lock: &LockName) {
        self.totals.recalls += 1;
        if let Some(stats) = self.locks.get_mut(lock) {
            stats.recalls += 1;
        }
    }

    fn stats_for(
        &mut self,
        team: &Team,
        lock: &LockName,
        wait_time: Duration,
    ) -> Option<&mut LockStats> {
        if !self.locks.contains_key(lock) {
            let inherited = match self.locks.len() >= LOCKS_MAX {
                true => self.make_room(team, wait_time)?,
                false => Duration::ZERO,
            };
            let stats = LockStats {
                team: team.clone(),
                wait_time: inherited,
                overcount: inherited,
                ..LockStats::default()
            };
            self.lock_counts.add(team, 1);
            self.locks.insert(lock.clone(), stats);
        }
        self.locks.get_mut(lock)
    }

    /// Removes an entry, and returns the time that the new one inherits. A team that is as large as any replaces a lock only for
    /// one that has waiting time. A smaller team has never lost an entry, so it inherits nothing.
    fn make_room(&mut self, team: &Team, wait_time: Duration) -> Option<Duration> {
        let own = self.lock_counts.of(team);
        let (largest, most) = self.lock_counts.iter().max_by_key(|(_, count)| *count)?;
        let is_smaller = own + 1 < most;
        if !is_smaller && wait_time.is_zero() {
            return None;
        }
        let victim = if is_smaller || own == 0 {
            largest
        } else {
            team
        };
        let entries = self.locks.iter().filter(|(_, stats)| stats.team == *victim);
        let name = entries.min_by_key(|(_, stats)| stats.wait_time)?.0.clone();
        let least = self.locks.remove(&name)?;
        self.lock_counts.remove(&least.team, 1);
        Some(if is_smaller {
            Duration::ZERO
        } else {
            least.wait_time
        })
    }
}

/// The numbers of one lock. [`ContendedLock`] explains the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LockStats {
    /// The team for which the entry counts in its interval.
    team: Team,
    pub(super) wait_time: Duration,
    overcount: Duration,
    waits: u64,
    longest_wait: Duration,
    peak_waiters: u64,
    holds: u64,
    hold_time: Duration,
    handover_time: Duration,
    recalls: u64,
    pub(super) refused_tries: u64,
    /// The waiting time that each party has caused. When it is full, a new party replaces the least one.
    blockers: Vec<(Arc<str>, Duration)>,
    /// The last report of the sidecar to which the lock was delegated, and when it came.
    local_queue: Option<(Instant, Arc<LocalQueue>)>,
    /// Newest first.
    samples: VecDeque<FinishedWait>,
}

impl LockStats {
    pub(super) fn totals<'a>(locks: impl Iterator<Item = &'a Self>) -> ContentionTotals {
        let mut totals = ContentionTotals::default();
        for stats in locks {
            totals.wait_time += stats.wait_time.saturating_sub(stats.overcount);
            totals.waits += stats.waits;
            totals.holds += stats.holds;
            totals.recalls += stats.recalls;
            totals.refused_tries += stats.refused_tries;
        }
        totals
    }

    /// Adds the claims that still wait.
    pub(super) fn add_waiters(&mut self, count: u64, wait_time: Duration, longest: Duration) {
        self.wait_time += wait_time;
        self.waits += count;
        self.longest_wait = self.longest_wait.max(longest);
        self.peak_waiters = self.peak_waiters.max(count);
    }

    fn blame(&mut self, party: &Arc<str>, time: Duration) {
        if let Some((_, sum)) = self.blockers.iter_mut().find(|it| it.0 == *party) {
            *sum += time;
        } else if !party.is_empty() {
            self.blockers.sort_by_key(|(_, sum)| Reverse(*sum));
            self.blockers.truncate(BLOCKERS_MAX - 1);
            self.blockers.push((Arc::clone(party), time));
        }
    }

    fn blame_like(&mut self, wait: &FinishedWait, time: Duration) {
        if let Some(blamed) = &wait.blocked_by {
            self.blame(&blamed.party, time);
        }
    }

    /// Adds the claims that wait at a sidecar, or forgets an outdated report. `is_delegated` is asked only if there is a report.
    pub(super) fn add_local_queue(
        &mut self,
        now: Instant,
        is_delegated: impl FnOnce() -> bool,
    ) -> Option<Arc<LocalQueue>> {
        let (at, queue) = self.local_queue.take()?;
        if queue.waiters == 0 || now.since(at) >= REPORT_LIFETIME || !is_delegated() {
            return None;
        }
        self.add_waiters(queue.waiters, queue.wait_time, queue.longest_wait);
        if let Some(holder) = &queue.holder {
            self.blame_holder(
                party_name(holder),
                queue.held_for,
                queue.waiters,
                queue.wait_time,
            );
        }
        self.local_queue = Some((at, Arc::clone(&queue)));
        Some(queue)
    }

    /// Blames a present holder for waits that are not over, as far as its hold can have taken them.
    pub(super) fn blame_holder(
        &mut self,
        party: &str,
        held_for: Duration,
        waiters: u64,
        wait_time: Duration,
    ) {
        let most = held_for.saturating_mul(u32::try_from(waiters).unwrap_or(u32::MAX));
        self.blame(&party.into(), wait_time.min(most));
    }

    /// `other` is of an earlier interval.
    fn add(&mut self, other: &Self) {
        for (party, time) in &other.blockers {
            self.blame(party, *time);
        }
        self.local_queue = self
            .local_queue
            .take()
            .or_else(|| other.local_queue.clone());
        self.wait_time += other.wait_time;
        self.overcount += other.overcount;
        self.waits += other.waits;
        self.longest_wait = self.longest_wait.max(other.longest_wait);
        self.peak_waiters = self.peak_waiters.max(other.peak_waiters);
        self.holds += other.holds;
        self.hold_time += other.hold_time;
        self.handover_time += other.handover_time;
        self.recalls += other.recalls;
        self.refused_tries += other.refused_tries;
        let room = SAMPLES_REPORTED.saturating_sub(self.samples.len());
        self.samples
            .extend(other.samples.iter().take(room).cloned());
    }

    /// `waiters` is the number of claims that wait now. Call [`Self::add_local_queue`] first.
    pub(super) fn into_view(self, name: LockName, waiters: u64, now: Instant) -> ContendedLock {
        let local_queue = self.local_queue.map(|(_, it)| Arc::unwrap_or_clone(it));
        let blocker = self.blockers.into_iter().max_by_key(|(_, time)| *time);
        let samples = self.samples.into_iter();
        ContendedLock {
            name,
            wait_time: self.wait_time,
            overcount: self.overcount,
            waits: self.waits,
            longest_wait: self.longest_wait,
            waiters: waiters + local_queue.as_ref().map_or(0, |it| it.waiters),
            local_queue,
            peak_waiters: self.peak_waiters,
            holds: self.holds,
            hold_time: self.hold_time,
            handover_time: self.handover_time,
            recalls: self.recalls,
            refused_tries: self.refused_tries,
            blocker: blocker.map(|(party, _)| party).unwrap_or_default(),
            samples: samples.map(|wait| wait.into_view(now)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_waits(interval: &mut Interval, team: &str, locks: usize, waited: Duration) {
        let wait = FinishedWait {
            claim_id: "c".into(),
            owner: "o".into(),
            identity: "pod".into(),
            team: Team(team.into()),
            waited,
            blocked_by: None,
            trace_id: "".into(),
            ended_at: Instant::default(),
        };
        for number in 0..locks {
            let lock = LockName::parse(&format!("{team}{number}")).expect("a name");
            interval.record_wait(&lock, &wait);
        }
    }

    #[test]
    fn an_interval_keeps_a_bounded_number_of_locks() {
        let mut interval = Interval::default();
        record_waits(&mut interval, "", 2 * LOCKS_MAX, Duration::from_millis(1));
        assert_eq!(interval.locks.len(), LOCKS_MAX);
        assert_eq!(interval.totals.waits, 2 * LOCKS_MAX as u64);
    }

    #[test]
    fn long_waits_of_one_team_do_not_hide_the_short_ones_of_another() {
        let (mut interval, short) = (Interval::default(), Duration::from_millis(1));
        record_waits(&mut interval, "staging/", 2 * LOCKS_MAX, 1_000 * short);
        record_waits(&mut interval, "prod/", 10, short);
        record_waits(&mut interval, "staging/", 2 * LOCKS_MAX, 1_000 * short);
        let prod = interval.locks.values().filter(|it| &*it.team.0 == "prod/");
        assert_eq!(Vec::from_iter(prod.map(|it| it.wait_time)), [short; 10]);
        assert_eq!(interval.locks.len(), LOCKS_MAX);
    }
}
