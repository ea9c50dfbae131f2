//! Decides which waiters of an overloaded lock join the cluster's queue: rule H5 of `docs/internals/protocol.md`.
//!
//! Each waiter that joins and leaves the queue costs every node two commands. If thousands do so each second, a sample of them
//! keeps the lock just as busy. The others are *deferred*: they wait here, and join only if they outlast the sample.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::claim::{Claim, QueueReport};
use crate::ids::ClaimKey;
use crate::service::ClaimRequest;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::id::LockName;

/// Shorter queues are not followed.
const LENGTH_MIN: u32 = 64;
/// Followed queues. Each has under 2 KiB, besides the entries of its claims.
const QUEUES_MAX: usize = 64;
/// The sidecar begins to defer when so many waiters a second, of all sidecars, pass through the queue.
const ATTEMPTS_PER_S_MAX: f32 = 1_000.0;
/// The rate of joins while waiters are deferred, for all sidecars. Each gets its share of the queue, but at least the minimum.
const JOINS_PER_S: f32 = 400.0;
const JOINS_PER_S_MIN: f32 = 8.0;
/// Each grant lets so many more join, so that a fast lock stays overloaded too.
const JOINS_PER_GRANT: u8 = 2;
const CREDIT_MAX: f32 = 16.0;
/// A claim that has outlasted the others but may not join yet is checked again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// At this age, or at twice the age by which the others give up, a claim joins without credit. The manual promises 6 s.
const DEFERRAL_MAX: Duration = Duration::from_secs(6).saturating_sub(RECHECK_INTERVAL);
/// While waiters are deferred, at least so many others from this sidecar are in the queue.
const JOINED_MIN: usize = 4;
/// Grants and give-ups count in the current period and in the one before it.
const PERIOD: Duration = Duration::from_millis(250);
const GIVE_UPS_MIN: u32 = 4;
/// Waiters that stay longer cause too few attempts to matter, because a queue is limited.
const PATIENCE_MAX: Duration = Duration::from_secs(5);
/// Clients state the rest of their wait, so equal waits differ a little.
const WAIT_TOLERANCE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub enum Admission {
    /// The claim joins the queue, after these deferred claims.
    Join(Vec<ClaimKey>),
    /// The claim asks to join at this time if it still waits.
    Defer(Instant, QueueReport),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitOutcome {
    Granted,
    TimedOut,
    /// The app has cancelled the claim, or has hung up.
    Left,
    /// The cluster or the sidecar has ended the claim.
    Refused,
}

/// A claim of several locks belongs to one queue.
#[derive(Debug, Default)]
pub struct LongQueues {
    /// By lock and priority.
    queues: BTreeMap<(LockName, u8), LongQueue>,
}

#[derive(Debug, Default)]
struct LongQueue {
    report: QueueReport,
    /// When each claim has joined.
    joined: BTreeMap<ClaimKey, Instant>,
    /// When each claim was requested.
    deferred: BTreeSet<(Instant, ClaimKey)>,
    /// The age by which the last deferred claim was expected to give up.
    patience: Duration,
    /// How many new claims may join now.
    new_credit: f32,
    /// How many claims may join now because they have waited longer than expected. When apps fall behind, every deferred claim
    /// does that, and then gives up. With one credit for both, these claims would displace the new ones, which can still use a grant.
    outlasting_credit: f32,
    credited_at: Instant,
    period_start: Instant,
    current: Outcomes,
    last: Outcomes,
}

#[derive(Debug, Default, Clone, Copy)]
struct Outcomes {
    grants: u32,
    timeouts: GiveUps,
    departures: GiveUps,
}

#[derive(Debug, Default, Clone, Copy)]
struct GiveUps {
    count: u32,
    /// The longest that one of them was in the cluster's queue.
    longest_wait: Duration,
}

impl LongQueues {
    /// The cluster has queued a claim.
    pub fn record_queued(
        &mut self,
        now: Instant,
        key: ClaimKey,
        request: &ClaimRequest,
        report: &QueueReport,
    ) {
        if report.claims_ahead >= LENGTH_MIN && self.queue_for(key, request).is_none() {
            self.follow(request);
        }
        if let Some(queue) = self.queue_for(key, request) {
            queue.report = report.clone();
            queue.joined.entry(key).or_insert(now);
        }
    }

    /// Decides about a new claim that is willing to wait.
    pub fn admit(&mut self, now: Instant, key: ClaimKey, request: &ClaimRequest) -> Admission {
        match self.queue_for(key, request) {
            Some(queue) if !mutants::is_active(Mutant::AllWaitersJoin) => {
                queue.admit(now, key, request.wait)
            }
            _ => Admission::Join(Vec::new()),
        }
    }

    /// Returns when to ask again if a deferred claim may not join yet. `None` lets the claim join, and may use up credit.
    pub fn postpone_join(&mut self, now: Instant, key: ClaimKey, claim: &Claim) -> Option<Instant> {
        let requested_at = claim.requested_at;
        self.find_map(&claim.request, |queue| {
            let must_wait = queue.deferred.contains(&(requested_at, key))
                && !queue.admit_outlasting(now, key, requested_at)
                && !mutants::is_active(Mutant::OutlastingWaitersFlood);
            must_wait.then_some(now + RECHECK_INTERVAL)
        })
    }

    /// A claim that may have been deferred joins the queue.
    pub fn record_join(&mut self, now: Instant, key: ClaimKey, claim: &Claim) {
        let requested_at = claim.requested_at;
        self.find_map(&claim.request, |queue| {
            queue.record_join(now, key, requested_at).then_some(())
        });
    }

    /// A claim waits no more. Returns the deferred claims that should join now.
    pub fn record_outcome(
        &mut self,
        now: Instant,
        key: ClaimKey,
        claim: &Claim,
        outcome: WaitOutcome,
    ) -> Vec<ClaimKey> {
        let (request, requested_at) = (&claim.request, claim.requested_at);
        let successors = self.find_map(request, |queue| {
            let waited = match queue.joined.remove(&key) {
                Some(since) => Some(now.since(since).min(request.wait)),
                None if queue.deferred.remove(&(requested_at, key)) => None,
                None => return None,
            };
            Some(queue.record_outcome(now, waited, outcome))
        });
        if successors.is_some() {
            self.forget_empty_queues();
        }
        successors.unwrap_or_default()
    }

    fn queue_for(&mut self, key: ClaimKey, request: &ClaimRequest) -> Option<&mut LongQueue> {
        let followed = self.ids_of(request).filter_map(|id| {
            let queue = self.queues.get(&id)?;
            Some(((queue.joined.contains_key(&key), queue.joined.len()), id))
        });
        let (_, id) = followed.max()?;
        self.queues.get_mut(&id)
    }

    fn find_map<T>(
        &mut self,
        request: &ClaimRequest,
        mut visit: impl FnMut(&mut LongQueue) -> Option<T>,
    ) -> Option<T> {
        self.ids_of(request)
            .find_map(|id| visit(self.queues.get_mut(&id)?))
    }

    /// Empty while no queue is followed, which is the usual case.
    fn ids_of<'a>(
        &self,
        request: &'a ClaimRequest,
    ) -> impl Iterator<Item = (LockName, u8)> + use<'a> {
        let locks = match self.queues.is_empty() {
            true => &[][..],
            false => &request.locks,
        };
        locks.iter().map(|it| (it.name.clone(), request.priority))
    }

    /// The report does not name the lock with the long queue. The next claims show it: they have that lock in common.
    fn follow(&mut self, request: &ClaimRequest) {
        self.forget_empty_queues();
        let room = QUEUES_MAX - self.queues.len();
        for lock in request.locks.iter().take(room) {
            let id = (lock.name.clone(), request.priority);
            self.queues.insert(id, LongQueue::default());
        }
    }

    fn forget_empty_queues(&mut self) {
        self.queues
            .retain(|_, queue| !queue.joined.is_empty() || !queue.deferred.is_empty());
    }
}

impl LongQueue {
    fn admit(&mut self, now: Instant, key: ClaimKey, wait: Duration) -> Admission {
        self.advance_period(now);
        let timeouts = self.usual_wait(|it| it.timeouts);
        let departures = self.usual_wait(|it| it.departures);
        // A stated wait is exact. The time at which an app leaves is not.
        let timeout = timeouts
            .map(|it| it + WAIT_TOLERANCE)
            .filter(|it| wait <= *it);
        let patience = timeout.max(departures.map(|it| it + it / 8));
        let earlier = match patience {
            _ if !self.is_overloaded() => self.deferred.iter().map(|(_, key)| *key).collect(),
            Some(patience) if self.joined.len() >= JOINED_MIN && !self.admit_new(now) => {
                self.patience = patience;
                self.deferred.insert((now, key));
                return Admission::Defer(now + patience, self.report.clone());
            }
            _ => Vec::new(),
        };
        self.joined.insert(key, now);
        Admission::Join(earlier)
    }

    /// How long waiters stay in the queue before they give up in this way. `None` if fewer do so than get the lock.
    fn usual_wait(&self, way: impl Fn(&Outcomes) -> GiveUps) -> Option<Duration> {
        let (current, last) = (way(&self.current), way(&self.last));
        let grants = self.current.grants + self.last.grants;
        let longest = current.longest_wait.max(last.longest_wait);
        let is_usual = current.count + last.count >= GIVE_UPS_MIN.max(grants);
        (is_usual && !longest.is_zero() && longest <= PATIENCE_MAX).then_some(longest)
    }

    fn is_overloaded(&self) -> bool {
        let timeouts = self.usual_wait(|it| it.timeouts);
        let departures = self.usual_wait(|it| it.departures);
        timeouts.max(departures).is_some_and(|longest| {
            let attempts_per_s = self.report.claims_ahead as f32 / longest.as_secs_f32();
            !self.deferred.is_empty() || attempts_per_s > ATTEMPTS_PER_S_MAX
        })
    }

    fn admit_new(&mut self, now: Instant) -> bool {
        self.refill_credits(now);
        let has_credit = self.new_credit >= 1.0;
        self.new_credit -= f32::from(has_credit);
        has_credit
    }

    /// The credit goes to the oldest deferred claims.
    fn admit_outlasting(&mut self, now: Instant, key: ClaimKey, requested_at: Instant) -> bool {
        self.advance_period(now);
        if !self.is_overloaded() || now.since(requested_at) >= DEFERRAL_MAX.min(self.patience * 2) {
            return true;
        }
        self.refill_credits(now);
        let mut oldest = self.deferred.iter().take(self.outlasting_credit as usize);
        let has_credit = oldest.any(|(_, it)| *it == key);
        self.outlasting_credit -= f32::from(has_credit);
        has_credit
    }

    fn refill_credits(&mut self, now: Instant) {
        let share = self.joined.len() as f32 / self.report.claims_ahead.max(1) as f32;
        let joins_per_s = (JOINS_PER_S * share.min(1.0)).max(JOINS_PER_S_MIN);
        self.add_credit(joins_per_s * now.since(self.credited_at).as_secs_f32());
        self.credited_at = now;
    }

    fn add_credit(&mut self, joins: f32) {
        for credit in [&mut self.new_credit, &mut self.outlasting_credit] {
            *credit = (*credit + joins).min(CREDIT_MAX);
        }
    }

    /// `waited` is the time in the cluster's queue, and `None` for a deferred claim.
    fn record_outcome(
        &mut self,
        now: Instant,
        waited: Option<Duration>,
        outcome: WaitOutcome,
    ) -> Vec<ClaimKey> {
        self.advance_period(now);
        let mut wanted = JOINED_MIN.saturating_sub(self.joined.len());
        match outcome {
            WaitOutcome::Granted => {
                self.current.grants += 1;
                self.add_credit(JOINS_PER_GRANT.into());
                // The queue is getting short, so deferred claims have a chance.
                if waited < Some(self.patience / 2) {
                    wanted = wanted.max(JOINS_PER_GRANT.into());
                }
            }
            WaitOutcome::TimedOut => self.current.timeouts.record(waited),
            WaitOutcome::Left => self.current.departures.record(waited),
            WaitOutcome::Refused => wanted = wanted.max(JOINS_PER_GRANT.into()),
        }
        let successors: Vec<_> = self.successors(now).take(wanted).collect();
        for (requested_at, key) in &successors {
            self.record_join(now, *key, *requested_at);
        }
        successors.into_iter().map(|(_, key)| key).collect()
    }

    /// Returns whether the claim was deferred.
    fn record_join(&mut self, now: Instant, key: ClaimKey, requested_at: Instant) -> bool {
        let was_deferred = self.deferred.remove(&(requested_at, key));
        if was_deferred {
            self.joined.insert(key, now);
        }
        was_deferred
    }

    /// The deferred claims in their order. Those that are about to give up come last, the youngest first.
    fn successors(&self, now: Instant) -> impl Iterator<Item = (Instant, ClaimKey)> {
        let since = now.since_boot().saturating_sub(self.patience * 3 / 4);
        let first = (Instant::from_boot(since), ClaimKey(0));
        let leaving = self.deferred.range(..first).rev();
        self.deferred.range(first..).chain(leaving).copied()
    }

    fn advance_period(&mut self, now: Instant) {
        let passed = now.since(self.period_start);
        if passed >= PERIOD {
            let ended = std::mem::take(&mut self.current);
            self.last = if passed < PERIOD * 2 {
                ended
            } else {
                Default::default()
            };
            self.period_start = now;
        }
    }
}

impl GiveUps {
    fn record(&mut self, waited: Option<Duration>) {
        self.count += 1;
        self.longest_wait = self.longest_wait.max(waited.unwrap_or_default());
    }
}
