//! Follows the waits in the cluster's queues, finds who is to blame for each, and reports that to the waiter's sidecar.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::present_holders::present_holders;
use sidelock_leader::table_times::TableTimes;
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::claim::{ClaimInfo, ClaimSummary, EndCause, LockRequest, Mode};
use sidelock_table::id::{ClaimId, ClaimRef, LockName, Revision, SessionId};
use sidelock_table::reply::DelegationGrant;
use sidelock_table::state::lock_table::{ClaimStage, HistoryEvent, HistoryRecord};
use sidelock_table::state::record_details::saturate;
use sidelock_table::team::Team;
use sidelock_table::views::contention::WaitReport;
use sidelock_telemetry::blame::{Blame, Hold, HoldLog, IndexedHold, earlier_by};
use sidelock_telemetry::contention::{BlamedClaim, ContentionTracker, FinishedWait};
use sidelock_telemetry::names;
use sidelock_telemetry::spans::traces::{self, SpanHandle};
use sidelock_timers::revision_ages::SAMPLING_ERROR_MAX;

/// Claims of an earlier leader's queues that one entry adds.
const EARLIER_WAITS_PER_ENTRY: usize = 1_024;
/// Holders whose waits are corrected when they end. Beyond this number, the earlier ones keep what the leader has measured.
const MEASURED_WAITS_MAX: usize = 65_536;
/// Waits for several locks that one entry moves to the lock that blocks them now.
const RECOUNTS_PER_ENTRY: usize = 256;
const HOLD_LOG_BYTES: usize = 8 << 20;

/// A log entry that has just been applied.
#[derive(Clone, Copy)]
pub struct AppliedEntry<'a> {
    pub now: Instant,
    /// The time in the entry; 0 if it has none.
    pub unix_ms: u64,
    pub table: &'a Table,
    pub times: &'a TableTimes,
}

impl AppliedEntry<'_> {
    /// Whether a sidecar has made the grant of this record in a turn, some time ago.
    pub(super) fn is_served_in_turn(&self, grant: &HistoryRecord) -> bool {
        grant.details.is_delegation && self.table.claim(grant.claim).is_none()
    }

    /// A delegation reports its grants and holds late.
    fn time_of(&self, record: &HistoryRecord) -> Instant {
        let unix_ms = record.details.time.unix_ms().unwrap_or(self.unix_ms);
        let age = Duration::from_millis(self.unix_ms.saturating_sub(unix_ms));
        earlier_by(self.now, age)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitStage {
    NotGranted,
    Granted,
    /// Part of a turn that starts now.
    InTurn,
    /// In a turn, at this time. The lock's holders since then are the waiter itself and those behind it.
    Served(Instant),
}

pub struct DueReport {
    pub session: SessionId,
    pub report: WaitReport,
    /// False at the start and at the end of a wait, when the report can share the frame of a reply or an event.
    pub needs_frame: bool,
}

#[derive(Default)]
pub(super) struct ObservedWaits {
    pub(super) contention: ContentionTracker,
    waits: BTreeMap<ClaimRef, ObservedWait>,
    /// The waits of claims that hold, as measured here. The end of a claim brings the duration that its app was given. By
    /// id, because a claim gets a new seq when its delegation is returned.
    measured: BTreeMap<(SessionId, ClaimId), (LockName, FinishedWait)>,
    holds: HoldLog<HOLD_LOG_BYTES>,
    /// The waiters that had nobody ahead when they joined, so at most one for each lock and priority. They time out without a
    /// withdrawal (rule H1), and therefore need a report whenever their holder changes.
    first_waiters: BTreeMap<LockName, BTreeSet<ClaimRef>>,
    /// Those of them that need one after this entry.
    outdated: BTreeSet<ClaimRef>,
    /// The claims that wait for several locks, by the lock under which they count.
    joint_waiters: BTreeMap<LockName, BTreeSet<ClaimRef>>,
    /// Those of these locks whose holders have changed.
    changed_locks: BTreeSet<LockName>,
    reports: Vec<DueReport>,
    earlier_waits: WaitScan,
}

/// Progress of the search for claims that were queued under an earlier leader.
#[derive(Default, Clone, Copy)]
enum WaitScan {
    #[default]
    NotStarted,
    UpTo(ClaimRef),
    Complete,
}

struct ObservedWait {
    since: Instant,
    /// When this node first saw the wait.
    seen_at: (Instant, Revision),
    /// Not empty.
    locks: Arc<[LockRequest]>,
    /// The position of the lock under which the claim counts as a waiter.
    counted: usize,
    claim_id: ClaimId,
    durable_id: Option<ClaimId>,
    /// The wait of an election's standby is not contention.
    is_standby: bool,
    span: SpanHandle,
}

impl ObservedWaits {
    /// Keeps only the statistics of finished waits. Dropping the result frees the memory of the rest.
    pub(super) fn restart(&mut self) -> impl Sized + use<> {
        let mut old = std::mem::take(self);
        std::mem::swap(&mut self.contention, &mut old.contention);
        (old, self.contention.take_waiters())
    }

    pub(super) fn span_id(&self, claim: ClaimRef) -> Option<[u8; 8]> {
        self.waits.get(&claim)?.span.span_id()
    }

    /// A claim has joined its queues. The span of its wait is below that of its `operation`.
    pub(super) fn start(
        &mut self,
        entry: AppliedEntry,
        record: &HistoryRecord,
        operation: Option<&SpanHandle>,
    ) {
        let operation = operation.filter(|_| !record.info.is_candidate());
        let span = operation
            .filter(|it| it.is_recording())
            .map(|it| {
                let id = traces::wait_span(&record.info.trace_id, record.claim);
                it.child("lock.wait", id.map(|it| it.span_id()))
            })
            .unwrap_or_default();
        if span.is_recording() {
            span.set_attribute(names::LOCK_CLAIM_ID, record.info.claim_id.to_string());
            span.set_attribute(names::LOCK_NAME, record.locks[0].name.to_string());
            if let Some(ahead) = claims_ahead(entry.table, record.claim) {
                span.set_integer(names::LOCK_QUEUE_POSITION, ahead);
            }
        }
        let wait = ObservedWait {
            since: earlier_by(entry.now, reported_wait(record)),
            span,
            ..ObservedWait::new(entry, record.claim, &record.info, &record.locks)
        };
        self.insert(entry, record.claim, &record.team, wait);
    }

    /// A claim was granted, or has left its queues. Returns since when it has waited, and its trace id if that is sampled.
    pub(super) fn finish(
        &mut self,
        entry: AppliedEntry,
        record: &HistoryRecord,
    ) -> Option<(Instant, String)> {
        let is_granted = matches!(record.event, HistoryEvent::Granted { .. });
        let stage = match is_granted {
            true if entry.is_served_in_turn(record) => WaitStage::Served(entry.time_of(record)),
            true => WaitStage::Granted,
            false => WaitStage::NotGranted,
        };
        let blame = self.report(entry, record.claim, stage);
        let wait = self.remove(record.claim).filter(|it| !it.is_standby)?;
        let reported = Some(reported_wait(record)).filter(|it| !it.is_zero());
        let waited = reported.unwrap_or(entry.now.since(wait.since));
        // Not the id of the record: a sidecar of an earlier release sends that of a trace that is not sampled.
        let trace_id = wait.span.trace_id().unwrap_or_default();
        end_span(wait.span, is_granted, waited, blame.as_ref());
        // The request for a delegation ends like this when the claims behind it wait elsewhere. Their sidecar counts them.
        if matches!(
            record.event,
            HistoryEvent::LeftQueue {
                cause: EndCause::GrantTooLate,
                ..
            }
        ) {
            return None;
        }
        let lock = &wait.locks[blame.as_ref().map_or(wait.counted, |it| it.lock_index)].name;
        let sample = finished_wait(record, waited, blame, entry.now);
        if is_granted {
            if self.measured.len() >= MEASURED_WAITS_MAX {
                // Otherwise claims whose end was missed would keep their places for good.
                self.measured.clear();
            }
            self.measured.insert(
                (record.claim.session, wait.claim_id),
                (lock.clone(), sample.clone()),
            );
        }
        self.contention.record_wait(entry.now, lock, sample);
        Some((wait.since, trace_id))
    }

    /// The sidecar ends the waits of a turn by itself, so it needs their reports in advance. Turns that follow each other need
    /// none: the sidecar has made all holds in between.
    pub(super) fn start_turn(&mut self, entry: AppliedEntry, turn: &DelegationGrant) {
        let session = turn.grant.claim.session;
        let waiters = turn.turn.iter().map(|&seq| ClaimRef { session, seq });
        let first = waiters.clone().find_map(|it| self.waits.get(&it));
        if first.is_some_and(|it| self.holds.start_turn(&it.locks[0].name, session)) {
            for waiter in waiters {
                self.report(entry, waiter, WaitStage::InTurn);
            }
        }
    }

    /// Must see all records of an entry before any of its waits finishes, because the table no longer has these holds.
    pub(super) fn remember_hold(&mut self, entry: AppliedEntry, record: &HistoryRecord) {
        let HistoryEvent::Ended {
            held_ms: Some(held_ms),
            ..
        } = record.event
        else {
            return;
        };
        let end = entry.time_of(record);
        for lock in record
            .locks
            .iter()
            .filter(|_| record.details.unlisted_grants == 0)
        {
            if self.holds.has_waiters(&lock.name) {
                let claim = ClaimSummary {
                    claim: record.claim,
                    info: record.info.clone(),
                    identity: Arc::clone(&record.identity),
                };
                let reported = earlier_by(end, Duration::from_millis(held_ms));
                let start = match self.granted_at(&claim) {
                    Some(start) => start,
                    None if record.claim.is_durable() => {
                        self.before_first_waiter(&lock.name, reported)
                    }
                    None => reported,
                };
                let is_shared = lock.mode == Mode::Shared;
                self.holds.record(&lock.name, || Hold {
                    claim,
                    is_shared,
                    start,
                    end,
                });
            }
        }
    }

    /// A holder has ended, and has reported the wait that its app was given.
    pub(super) fn correct(&mut self, record: &HistoryRecord, waited_ms: Option<u64>) {
        let id = (record.claim.session, record.info.claim_id.clone());
        if let Some((lock, measured)) = self.measured.remove(&id)
            && let Some(waited_ms) = waited_ms.filter(|ms| *ms > 0)
        {
            let waited = Duration::from_millis(saturate(waited_ms).into());
            self.contention.correct_wait(
                &lock,
                &measured,
                &FinishedWait {
                    waited,
                    ..measured.clone()
                },
            );
        }
    }

    /// The holders of these locks have changed, or their leases.
    pub(super) fn mark_changed(&mut self, locks: &[LockRequest]) {
        let waiters = locks
            .iter()
            .filter_map(|it| self.first_waiters.get(&it.name));
        self.outdated.extend(waiters.flatten());
        let counted = locks.iter().map(|it| &it.name);
        let counted = counted.filter(|it| self.joint_waiters.contains_key(*it));
        self.changed_locks.extend(counted.cloned());
    }

    /// Call it after the last record of an entry.
    pub(super) fn take_reports(&mut self, entry: AppliedEntry) -> Vec<DueReport> {
        self.forget_missed_ends(entry.table);
        self.recount_joint_waiters(entry);
        for claim in std::mem::take(&mut self.outdated) {
            self.report(entry, claim, WaitStage::NotGranted);
        }
        std::mem::take(&mut self.reports)
    }

    /// Finds claims that were queued under an earlier leader. Their waits count from now. Of very many, each entry adds only
    /// some.
    pub(super) fn scan_earlier_waits(&mut self, entry: AppliedEntry) {
        let last = match std::mem::replace(&mut self.earlier_waits, WaitScan::Complete) {
            WaitScan::NotStarted => None,
            WaitScan::UpTo(claim) => Some(claim),
            WaitScan::Complete => return,
        };
        for (count, (claim, record)) in
            (1..=EARLIER_WAITS_PER_ENTRY).zip(entry.table.waiting_claims_after(last))
        {
            if count == EARLIER_WAITS_PER_ENTRY {
                self.earlier_waits = WaitScan::UpTo(claim);
            }
            if !self.waits.contains_key(&claim) && !entry.table.is_try(claim) {
                let wait = ObservedWait::new(entry, claim, &record.info, &record.locks);
                self.insert(entry, claim, &record.team, wait);
            }
        }
    }

    fn insert(&mut self, entry: AppliedEntry, claim: ClaimRef, team: &Team, wait: ObservedWait) {
        // The search for earlier waits may have found this claim too.
        self.remove(claim);
        self.count(entry.now, claim, team, &wait);
        self.holds.add_waiter(&wait.locks);
        if claims_ahead(entry.table, claim) == Some(0) {
            for lock in wait.locks.iter() {
                self.first_waiters
                    .entry(lock.name.clone())
                    .or_default()
                    .insert(claim);
            }
            self.outdated.insert(claim);
        }
        self.waits.insert(claim, wait);
    }

    fn remove(&mut self, claim: ClaimRef) -> Option<ObservedWait> {
        let wait = self.waits.remove(&claim)?;
        self.uncount(claim, &wait);
        self.holds.remove_waiter(&wait.locks);
        for LockRequest { name, .. } in wait.locks.iter() {
            if self
                .first_waiters
                .get_mut(name)
                .is_some_and(|it| it.remove(&claim) && it.is_empty())
            {
                self.first_waiters.remove(name);
            }
        }
        Some(wait)
    }

    fn count(&mut self, now: Instant, claim: ClaimRef, team: &Team, wait: &ObservedWait) {
        let lock = &wait.locks[wait.counted].name;
        if !wait.is_standby {
            self.contention
                .record_waiting_since(now, (team, lock), wait.since);
        }
        if wait.locks.len() > 1 {
            self.joint_waiters
                .entry(lock.clone())
                .or_default()
                .insert(claim);
        }
    }

    fn uncount(&mut self, claim: ClaimRef, wait: &ObservedWait) {
        let lock = &wait.locks[wait.counted].name;
        if !wait.is_standby {
            self.contention.record_dequeued(lock, wait.since);
        }
        let joint = self.joint_waiters.get_mut(lock);
        if joint.is_some_and(|it| it.remove(&claim) && it.is_empty()) {
            self.joint_waiters.remove(lock);
        }
    }

    /// Moves the waiters of locks that have become free to a lock that blocks them.
    fn recount_joint_waiters(&mut self, entry: AppliedEntry) {
        let table = entry.table;
        let changed = std::mem::take(&mut self.changed_locks).into_iter();
        let free = changed.filter(|name| table.lock(name).is_some_and(|it| it.holders.is_empty()));
        let claims = free
            .filter_map(|name| self.joint_waiters.get(&name))
            .flatten();
        for claim in Vec::from_iter(claims.take(RECOUNTS_PER_ENTRY).copied()) {
            if let Some((counted, record)) = table.blocking_lock(claim).zip(table.claim(claim))
                && let Some(mut wait) = self.waits.remove(&claim)
            {
                self.uncount(claim, &wait);
                wait.counted = counted;
                self.count(entry.now, claim, &record.team, &wait);
                self.waits.insert(claim, wait);
            }
        }
    }

    /// An entry with more records than the history keeps hides the ends of some waits. A search starts only when it will
    /// remove half of the map, so its cost for each claim is constant.
    fn forget_missed_ends(&mut self, table: &Table) {
        if self.waits.len() > 2 * table.sizes().waiting {
            let ended = self
                .waits
                .keys()
                .filter(|it| claims_ahead(table, **it).is_none());
            for claim in Vec::from_iter(ended.copied()) {
                self.remove(claim);
            }
        }
    }

    fn report(&mut self, entry: AppliedEntry, claim: ClaimRef, stage: WaitStage) -> Option<Blame> {
        let (wait, now) = (self.waits.get(&claim)?, entry.now);
        let (end, lasting) = match stage {
            WaitStage::InTurn => (now, Vec::new()),
            WaitStage::Served(at) => (at, Vec::new()),
            _ => (now, self.lasting_holds(entry, claim, wait)),
        };
        let blame = self.holds.blame(&wait.locks, wait.since, end, &lasting);
        let holder = lasting.into_iter().next();
        let holder = holder.filter(|_| stage == WaitStage::NotGranted);
        let lease_age = |at| entry.times.applied().min_age(now, at);
        let report = WaitReport {
            claim_id: wait.claim_id.clone(),
            durable_id: wait.durable_id.clone(),
            blocker: blame
                .clone()
                .map(|it| it.hold.into_report(now, it.lock_index)),
            party_time: blame.as_ref().map_or(Duration::ZERO, |it| it.party_time),
            lease_left_ms: holder
                .as_ref()
                .and_then(|(_, it)| entry.table.lease_left_ms(it.claim.claim, lease_age)),
            holder: holder.map(|(index, hold)| hold.into_report(now, index)),
            is_provisional: stage == WaitStage::InTurn,
        };
        let needs_frame = stage == WaitStage::NotGranted
            && wait.seen_at.1 < entry.table.counters().revision
            && claims_ahead(entry.table, claim).is_some();
        self.reports.push(DueReport {
            session: claim.session,
            report,
            needs_frame,
        });
        blame
    }

    fn lasting_holds(
        &self,
        entry: AppliedEntry,
        waiter: ClaimRef,
        wait: &ObservedWait,
    ) -> Vec<IndexedHold> {
        let (table, end) = (entry.table, entry.now);
        // The sampled ages are coarse, but a grant before the wait is at least as old as the wait.
        let age = |at: Revision| match entry.times.since_load().min_age(end, at) {
            age if at <= wait.seen_at.1 => age.max(end.since(wait.seen_at.0)),
            age => age,
        };
        let holds = present_holders(table, waiter, &wait.locks)
            .into_iter()
            .map(|it| {
                let claim = table
                    .local_holder(it.claim)
                    .unwrap_or_else(|| table.claim_summary(it.claim));
                let start = self
                    .granted_at(&claim)
                    .unwrap_or_else(|| earlier_by(end, table.hold_time(it.claim, age)));
                (
                    it.lock_index,
                    Hold {
                        claim,
                        is_shared: it.is_shared,
                        start,
                        end,
                    },
                )
            });
        holds.collect()
    }

    /// Corrects the start of a durable hold, which comes from sampled ages. A holder that has not waited came before the queue.
    fn before_first_waiter(&self, lock: &LockName, start: Instant) -> Instant {
        let first = self.first_waiters.get(lock).into_iter().flatten();
        let queued = first.filter_map(|it| Some(self.waits.get(it)?.seen_at.0));
        queued
            .fold(start, Instant::min)
            .max(earlier_by(start, SAMPLING_ERROR_MAX))
    }

    /// Known exactly for a holder that has waited.
    fn granted_at(&self, holder: &ClaimSummary) -> Option<Instant> {
        let id = (holder.claim.session, holder.info.claim_id.clone());
        Some(self.measured.get(&id)?.1.ended_at)
    }
}

impl ObservedWait {
    fn new(
        entry: AppliedEntry,
        claim: ClaimRef,
        info: &ClaimInfo,
        locks: &Arc<[LockRequest]>,
    ) -> Self {
        Self {
            since: entry.now,
            seen_at: (entry.now, entry.table.counters().revision),
            locks: Arc::clone(locks),
            counted: match locks.len() {
                1 => 0,
                _ => entry.table.blocking_lock(claim).unwrap_or(0),
            },
            claim_id: info.claim_id.clone(),
            durable_id: entry.table.lease(claim).map(|it| it.id.id.clone()),
            is_standby: info.is_candidate(),
            span: SpanHandle::default(),
        }
    }
}

/// In the longest of its queues. `None` unless the claim waits.
fn claims_ahead(table: &Table, claim: ClaimRef) -> Option<u32> {
    let record = table.claim(claim)?;
    match record.stage {
        ClaimStage::Waiting { position, .. } => Some(table.claims_ahead(&record.locks, position)),
        ClaimStage::Holding { .. } => None,
    }
}

/// The span only marks the start, because the sidecar's span already shows the wait as a bar.
fn end_span(span: SpanHandle, is_granted: bool, waited: Duration, blame: Option<&Blame>) {
    span.set_attribute(
        names::LOCK_OUTCOME,
        if is_granted { "granted" } else { "left" },
    );
    span.set_attribute(names::LOCK_WAIT_DURATION, waited.as_secs_f64());
    if let Some(blame) = blame {
        span.set_blocker(&blame.hold.claim, Some(blame.blocked_for.min(waited)));
    }
    span.end_after(Duration::ZERO);
}

fn reported_wait(record: &HistoryRecord) -> Duration {
    Duration::from_millis(record.details.waited_ms.into())
}

fn finished_wait(
    record: &HistoryRecord,
    waited: Duration,
    blame: Option<Blame>,
    ended_at: Instant,
) -> FinishedWait {
    FinishedWait {
        claim_id: record.info.claim_id.as_str().into(),
        owner: record.info.owner.as_str().into(),
        identity: Arc::clone(&record.identity),
        team: record.team.clone(),
        waited,
        blocked_by: blame.map(|it| BlamedClaim::new(&it.hold, it.blocked_for)),
        trace_id: Arc::clone(&record.info.trace_id),
        ended_at,
    }
}
