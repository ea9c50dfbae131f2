//! Tracks which locks claims waited for most, over the last minute, ten minutes and hour.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

pub use super::contention_window::{BlamedClaim, FinishedWait};
use super::contention_window::{ContentionWindow, Interval, LockStats};
use sidelock_platform::clock::Instant;
use sidelock_table::duration::millis;
use sidelock_table::id::LockName;
use sidelock_table::team::Team;
use sidelock_table::views::contention::{
    CONTENDED_LOCKS_MAX, ContentionView, LocalQueue, LocalWaits, TimeWindow, WaitSample,
};
use sidelock_table::views::name_filter::NameFilter;

/// More than any id has.
const SAMPLE_TEXT_BYTES_MAX: usize = 256;

#[derive(Debug)]
pub struct ContentionTracker {
    /// In the order of [`TimeWindow::ALL`].
    windows: [ContentionWindow; 3],
    /// Only locks for which claims wait now.
    waiters: BTreeMap<LockName, CurrentWaiters>,
    /// Since when the tracker sees all waits. `None` while it does not, as on a follower.
    complete_since: Option<Instant>,
}

/// The oldest hold of a lock, as the cluster sees it.
pub struct PresentHold {
    /// See [`crate::blame::party_name`].
    pub party: String,
    pub length: Duration,
    /// Whether claims can wait for it outside the cluster's queue.
    pub is_delegation: bool,
}

/// The claims that wait for one lock now.
#[derive(Debug, Default)]
struct CurrentWaiters {
    /// That of the newest waiter.
    team: Team,
    count: u32,
    /// The sum of the times at which the waits started, since boot. It gives the total waiting time at any moment.
    start_sum: Duration,
    /// How many waits started at which time.
    starts: BTreeMap<Instant, u32>,
}

impl CurrentWaiters {
    fn add(&mut self, now: Instant) {
        self.count += 1;
        self.start_sum += now.since_boot();
        *self.starts.entry(now).or_default() += 1;
    }

    fn remove(&mut self, since: Instant) {
        self.count = self.count.saturating_sub(1);
        self.start_sum = self.start_sum.saturating_sub(since.since_boot());
        if let Entry::Occupied(mut waits) = self.starts.entry(since) {
            *waits.get_mut() -= 1;
            if *waits.get() == 0 {
                waits.remove();
            }
        }
    }

    /// The sum of all waits so far.
    fn total_wait(&self, now: Instant) -> Duration {
        (now.since_boot() * self.count).saturating_sub(self.start_sum)
    }

    fn longest_wait(&self, now: Instant) -> Duration {
        let first = self.starts.first_key_value();
        first.map_or(Duration::ZERO, |(since, _)| now.since(*since))
    }
}

impl Default for ContentionTracker {
    fn default() -> Self {
        Self {
            windows: TimeWindow::ALL.map(ContentionWindow::new),
            waiters: BTreeMap::new(),
            complete_since: None,
        }
    }
}

impl ContentionTracker {
    /// Forgets the current waiters, but not the finished waits. Dropping the result frees their memory.
    pub fn take_waiters(&mut self) -> impl Sized + use<> {
        std::mem::take(&mut self.waiters)
    }

    pub fn set_complete_since(&mut self, since: Option<Instant>) {
        self.complete_since = since;
    }

    fn waiter_count(&self, lock: &LockName) -> u64 {
        self.waiters.get(lock).map_or(0, |it| it.count.into())
    }

    /// A claim starts to wait at a sidecar, which has only one team.
    pub fn record_queued(&mut self, now: Instant, lock: &LockName) {
        self.record_waiting_since(now, (&Team::default(), lock), now);
    }

    /// A claim that has begun to wait elsewhere goes on waiting here.
    pub fn record_waiting_since(
        &mut self,
        now: Instant,
        (team, lock): (&Team, &LockName),
        since: Instant,
    ) {
        let waiting = self.waiters.entry(lock.clone()).or_default();
        waiting.add(since);
        waiting.team.clone_from(team);
        let waiters = u64::from(waiting.count);
        self.update_windows(now, |interval| interval.record_waiters(team, lock, waiters));
    }

    /// A claim that has waited since `since` leaves the queue. [`Self::record_wait`] counts its wait.
    pub fn record_dequeued(&mut self, lock: &LockName, since: Instant) {
        if let Some(waiting) = self.waiters.get_mut(lock) {
            waiting.remove(since);
            if waiting.count == 0 {
                self.waiters.remove(lock);
            }
        }
    }

    /// Counts what a sidecar reports. A faulty one can neither make a sum overflow nor store long texts.
    pub fn record_local_waits(&mut self, now: Instant, team: Team, waits: LocalWaits) {
        let WaitSample {
            claim_id,
            owner,
            trace_id,
            blocked_by,
            blocker,
            ..
        } = &waits.longest;
        if [claim_id, owner, trace_id, blocker]
            .into_iter()
            .chain(blocked_by)
            .any(|it| it.len() > SAMPLE_TEXT_BYTES_MAX)
        {
            return;
        }
        let limit = |time: Duration| time.min(Duration::from_millis(u32::MAX.into()));
        let mut longest = FinishedWait::from_view(now, team, waits.longest);
        longest.waited = limit(longest.waited);
        let (count, sum) = (
            waits.other_waits.min(u32::MAX.into()),
            limit(waits.other_wait_time),
        );
        self.update_windows(now, |interval| {
            interval.record_wait(&waits.lock, &longest);
            interval.record_shorter_waits(&waits.lock, &longest, count, sum);
        });
    }

    /// Replaces the last report on this lock. A faulty sidecar cannot make a sum overflow.
    pub fn record_local_queue(&mut self, now: Instant, team: &Team, mut queue: LocalQueue) {
        queue.waiters = queue.waiters.min(u32::MAX.into());
        queue.wait_time = queue.wait_time.min(Duration::from_secs(u32::MAX.into()));
        let queue = Arc::new(queue);
        self.update_windows(now, |interval| {
            interval.record_local_queue(now, team, &queue)
        });
    }

    /// Counts a finished wait, however it has ended.
    pub fn record_wait(&mut self, now: Instant, lock: &LockName, wait: FinishedWait) {
        self.update_windows(now, |interval| interval.record_wait(lock, &wait));
    }

    /// Replaces a recorded wait, whose duration or blocker is known better now.
    pub fn correct_wait(&mut self, lock: &LockName, wait: &FinishedWait, corrected: &FinishedWait) {
        for window in &mut self.windows {
            if let Some(interval) = window.interval_at(wait.ended_at) {
                interval.correct_wait(lock, wait, corrected);
            }
        }
    }

    /// Claims that did not want to wait have found the lock in use.
    pub fn record_refused_tries(
        &mut self,
        now: Instant,
        (team, lock): (&Team, &LockName),
        count: u32,
    ) {
        if count > 0 {
            self.update_windows(now, |interval| {
                interval.record_refused_tries(team, lock, count.into())
            });
        }
    }

    /// A claim no longer holds the lock.
    pub fn record_hold(&mut self, now: Instant, lock: &LockName, held: Duration) {
        let waiters = self.waiters.get(lock).map(|it| (it.team.clone(), it.count));
        self.update_windows(now, |interval| {
            // An interval counts holds only of locks with waiters, and these may have come in an earlier one.
            if let Some((team, waiters)) = &waiters {
                interval.record_waiters(team, lock, (*waiters).into());
            }
            interval.record_hold(lock, held);
        });
    }

    /// The cluster has passed an exclusive lock to a session claim that waited.
    pub fn record_handover(&mut self, now: Instant, lock: &LockName, took: Duration) {
        self.update_windows(now, |interval| interval.record_handover(lock, took));
    }

    /// The cluster recalled the delegation of a lock.
    pub fn record_recall(&mut self, now: Instant, lock: &LockName) {
        self.update_windows(now, |interval| interval.record_recall(lock));
    }

    /// The locks with the most waiting time in a window, at most `limit`. Claims that still wait count from the start of
    /// their wait, even if that was before the window.
    pub fn report(&mut self, now: Instant, window: TimeWindow, limit: usize) -> ContentionView {
        self.report_of(now, window, limit, &NameFilter::all(), |_| None)
    }

    /// As [`Self::report`]. Unless all locks are visible, the totals are those of the visible locks that had contention.
    pub fn report_of(
        &mut self,
        now: Instant,
        window: TimeWindow,
        limit: usize,
        visible: &NameFilter,
        holder_of: impl Fn(&LockName) -> Option<PresentHold>,
    ) -> ContentionView {
        let index = TimeWindow::ALL.iter().position(|one| *one == window);
        let index = index.expect("`ALL` contains every window");
        let (mut totals, mut locks) = self.windows[index].sum(now);
        for (lock, waiting) in &self.waiters {
            let (wait_time, count) = (waiting.total_wait(now), u64::from(waiting.count));
            totals.wait_time += wait_time;
            totals.waits += count;
            let stats = locks.entry(lock.clone()).or_default();
            stats.add_waiters(count, wait_time, waiting.longest_wait(now));
        }
        for (lock, stats) in &mut locks {
            let is_delegated = || holder_of(lock).is_some_and(|it| it.is_delegation);
            if let Some(queue) = stats.add_local_queue(now, is_delegated) {
                totals.wait_time += queue.wait_time;
                totals.waits += queue.waiters;
            }
        }
        if !visible.covers("") {
            locks.retain(|name, _| visible.contains(name));
            totals = LockStats::totals(locks.values());
        }
        let mut locks: Vec<(LockName, LockStats)> = locks.into_iter().collect();
        locks.sort_by_key(|(_, stats)| std::cmp::Reverse((stats.wait_time, stats.refused_tries)));
        locks.truncate(limit.min(CONTENDED_LOCKS_MAX));
        let locks = locks.into_iter().map(|(name, mut stats)| {
            if let Some(waiting) = self.waiters.get(&name)
                && let Some(hold) = holder_of(&name)
            {
                stats.blame_holder(
                    &hold.party,
                    hold.length,
                    waiting.count.into(),
                    waiting.total_wait(now),
                );
            }
            let waiters = self.waiter_count(&name);
            stats.into_view(name, waiters, now)
        });
        let covered = self
            .complete_since
            .map_or(Duration::ZERO, |it| now.since(it));
        ContentionView {
            window,
            covers_ms: Some(millis(covered.min(window.length()))),
            totals,
            locks: locks.collect(),
        }
    }

    fn update_windows(&mut self, now: Instant, mut update: impl FnMut(&mut Interval)) {
        for window in &mut self.windows {
            update(window.current_interval(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_seconds(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn lock_name(text: &str) -> LockName {
        LockName::parse(text).expect("a name")
    }

    fn finished_wait(ms: u64, at: Instant) -> FinishedWait {
        FinishedWait {
            team: Team::default(),
            claim_id: "c".into(),
            owner: "o".into(),
            identity: "pod".into(),
            waited: Duration::from_millis(ms),
            blocked_by: None,
            trace_id: "".into(),
            ended_at: at,
        }
    }

    #[test]
    fn a_corrected_wait_has_its_new_duration_everywhere() {
        let (mut tracker, lock) = (ContentionTracker::default(), lock_name("a"));
        let wait = finished_wait(700, at_seconds(3));
        tracker.record_wait(at_seconds(3), &lock, wait.clone());
        tracker.record_refused_tries(at_seconds(40), (&Team::default(), &lock), 2);
        let waited = Duration::from_millis(695);
        tracker.correct_wait(
            &lock,
            &wait,
            &FinishedWait {
                waited,
                ..wait.clone()
            },
        );
        for window in TimeWindow::ALL {
            let report = tracker.report(at_seconds(40), window, 1);
            let stats = &report.locks[0];
            assert_eq!(
                [
                    report.totals.wait_time,
                    stats.wait_time,
                    stats.longest_wait,
                    stats.samples[0].wait_time
                ],
                [waited; 4]
            );
            assert_eq!((stats.waits, stats.refused_tries), (1, 2));
        }
    }

    fn held_by(
        party: &str,
        seconds: u64,
        is_delegation: bool,
    ) -> impl Fn(&LockName) -> Option<PresentHold> {
        move |_| {
            Some(PresentHold {
                party: party.to_owned(),
                length: Duration::from_secs(seconds),
                is_delegation,
            })
        }
    }

    #[test]
    fn a_reported_queue_counts_while_it_is_fresh_and_its_lock_is_delegated() {
        let mut tracker = ContentionTracker::default();
        let queue = LocalQueue {
            lock: lock_name("a"),
            holder: None,
            held_for: Duration::ZERO,
            waiters: 5,
            wait_time: Duration::from_secs(10),
            longest_wait: Duration::from_secs(3),
        };
        tracker.record_local_queue(at_seconds(0), &Team::default(), queue);
        for (now, is_delegation, expected) in [(4, true, 5), (4, false, 0), (5, true, 0)] {
            let holder_of = held_by("pod", 9, is_delegation);
            let report = tracker.report_of(
                at_seconds(now),
                TimeWindow::Minute,
                1,
                &NameFilter::all(),
                holder_of,
            );
            assert_eq!(
                [report.locks[0].waiters, report.totals.waits],
                [expected; 2]
            );
        }
    }

    #[test]
    fn a_new_holder_is_not_blamed_for_the_waits_behind_the_last_one() {
        let (mut tracker, lock, now) =
            (ContentionTracker::default(), lock_name("a"), at_seconds(30));
        for _ in 0..5 {
            tracker.record_queued(at_seconds(0), &lock);
        }
        let mut granted = finished_wait(30_000, now).into_view(now);
        (granted.blocked_by, granted.blocker) = (Some("c".into()), "culprit".into());
        tracker.record_wait(
            now,
            &lock,
            FinishedWait::from_view(now, Team::default(), granted),
        );
        let report = tracker.report_of(
            now,
            TimeWindow::Minute,
            1,
            &NameFilter::all(),
            held_by("next", 1, false),
        );
        assert_eq!(&*report.locks[0].blocker, "culprit");
    }

    #[test]
    fn a_hold_counts_if_its_waiter_came_in_an_earlier_interval() {
        let (mut tracker, lock) = (ContentionTracker::default(), lock_name("a"));
        tracker.record_queued(at_seconds(0), &lock);
        tracker.record_hold(at_seconds(30), &lock, Duration::from_secs(30));
        let report = tracker.report(at_seconds(30), TimeWindow::ALL[0], 1);
        assert_eq!(report.locks[0].holds, 1);
    }

    #[test]
    fn waits_count_until_they_leave_the_window() {
        let mut tracker = ContentionTracker::default();
        let lock = lock_name("a");
        for second in [0, 5, 30, 100] {
            tracker.record_queued(at_seconds(second), &lock);
            tracker.record_dequeued(&lock, at_seconds(second));
            tracker.record_wait(
                at_seconds(second),
                &lock,
                finished_wait(10, at_seconds(second)),
            );
            tracker.record_hold(at_seconds(second), &lock, Duration::from_millis(3));
        }
        let waits = |tracker: &mut ContentionTracker, now, window| {
            tracker.report(at_seconds(now), window, 9).totals.waits
        };
        assert_eq!(waits(&mut tracker, 100, TimeWindow::Minute), 1);
        assert_eq!(waits(&mut tracker, 100, TimeWindow::TenMinutes), 4);
        assert_eq!(waits(&mut tracker, 900, TimeWindow::TenMinutes), 0);
        let hour = tracker.report(at_seconds(900), TimeWindow::Hour, 9);
        let lock_report = &hour.locks[0];
        assert_eq!(
            (
                lock_report.name.as_str(),
                lock_report.waits,
                lock_report.holds
            ),
            ("a", 4, 4)
        );
        assert_eq!(lock_report.wait_time, Duration::from_millis(40));
        assert_eq!(lock_report.samples[0].ended_ago, Duration::from_secs(800));
        assert_eq!(lock_report.samples.len(), 4);
        assert!(
            tracker
                .report(at_seconds(90_000), TimeWindow::Hour, 9)
                .locks
                .is_empty()
        );
    }

    #[test]
    fn current_waiters_count_from_the_start_of_their_wait() {
        let mut tracker = ContentionTracker::default();
        let lock = lock_name("a");
        for _ in 0..3 {
            tracker.record_queued(at_seconds(0), &lock);
        }
        tracker.record_dequeued(&lock, at_seconds(0));
        let report = tracker.report(at_seconds(1), TimeWindow::Minute, 1);
        assert_eq!(
            (report.locks[0].waiters, report.locks[0].peak_waiters),
            (2, 3)
        );
        // Both still wait, long after the window in which they started.
        let report = tracker.report(at_seconds(500), TimeWindow::Minute, 1);
        let lock_report = &report.locks[0];
        assert_eq!((lock_report.waiters, lock_report.waits), (2, 2));
        assert_eq!(lock_report.wait_time, Duration::from_secs(1_000));
        assert_eq!(lock_report.longest_wait, Duration::from_secs(500));
        assert_eq!(report.totals.waits, 2);
        // One of them gets the lock. Its wait still counts once.
        tracker.record_dequeued(&lock, at_seconds(0));
        tracker.record_wait(
            at_seconds(500),
            &lock,
            finished_wait(500_000, at_seconds(500)),
        );
        let report = tracker.report(at_seconds(501), TimeWindow::Minute, 1);
        assert_eq!((report.locks[0].waiters, report.totals.waits), (1, 2));
    }

    #[test]
    fn most_contended_lock_is_found_among_many() {
        let mut tracker = ContentionTracker::default();
        let heavy = lock_name("heavy");
        for number in 0..20_000_u64 {
            let light = lock_name(&format!("light/{}", number % 5_000));
            tracker.record_wait(at_seconds(0), &light, finished_wait(1, at_seconds(0)));
            if number % 4 == 0 {
                tracker.record_wait(at_seconds(0), &heavy, finished_wait(10, at_seconds(0)));
            }
        }
        let report = tracker.report(at_seconds(0), TimeWindow::Minute, 3);
        assert_eq!(report.locks.len(), 3);
        let heavy_report = &report.locks[0];
        assert_eq!(heavy_report.name.as_str(), "heavy");
        let true_wait = Duration::from_millis(50_000);
        assert!(
            heavy_report.wait_time >= true_wait,
            "never reported too short"
        );
        assert!(
            heavy_report
                .wait_time
                .saturating_sub(heavy_report.overcount)
                <= true_wait,
            "never too long without the overcount"
        );
        assert_eq!(report.totals.waits, 25_000);
    }
}
