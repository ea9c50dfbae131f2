//! Reads the lock table: linearizable reads with Raft's ReadIndex, or possibly stale reads with a stated age.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::attempt_log::first_number_at;
use super::effect_dispatcher::{ChangeWatch, EffectDispatcher, Watched};
use super::scanner::{Scanner, ScannerBusy};
use crate::auth::access::Rights;
use crate::raft::group::{RaftGroup, ReadError};
use crate::raft::leadership::Slowness;
use crate::timings::STORE_TIMEOUT;
use sidelock_config::limits::{NODE_LONG_POLL_MAX, TTL_MS_MAX};
use sidelock_platform::clock::{Instant, SharedClock};
use sidelock_table::Table;
use sidelock_table::claim::{ClaimSummary, LockRequest, Mode};
use sidelock_table::command::{Closure, Command, Compare, PolicySet, Take};
use sidelock_table::durable::key_view::{KeyView, KeysReply, LONGEST_TTL_MS};
use sidelock_table::durable::lease::{Lease, LeaseTimer};
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::duration::{millis, millis_u32};
use sidelock_table::effect::Effect;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::id::{ClaimRef, LockName, RenewalNumber, Revision};
use sidelock_table::reply::{DurableReply, RenewedLease};
use sidelock_table::state::lock_table::{ClaimStage, HistoryEvent};
use sidelock_table::team::TeamClaimId;
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_table::views::locks::{HistoryPage, HistoryQuery, HistorySource, HistoryView};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_telemetry::contention::ContentionTracker;
use sidelock_views::freshness::UNKNOWN_AGE_MS;
use sidelock_wire::queries::history::ListHistory;
use sidelock_wire::queries::locks::GetLock;
use sidelock_wire::queries::{AnyOutput, AnyQuery, Query, QuerySource};
use sidelock_wire::v1;

/// Time for sidecars to report the local claims of their delegations.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Reads that share one confirmation. Further ones wait for a later round.
const ROUND_READS_MAX: usize = 65_536;
/// How many claims explain why a slot cannot move.
const SLOT_HOLDERS_MAX: usize = 10;
/// A sidecar that has not answered gets the request again after this time.
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The lock is delegated to a sidecar that has not reported its local claims in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnresolvedDelegation;

/// The lease of a durable claim, as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CurrentLease {
    pub claim: ClaimRef,
    pub lease: Lease,
    /// The most that can be left of it, in milliseconds.
    pub left_ms: u32,
    /// The most that can be left until a policy ends the hold, in milliseconds.
    pub hold_left_ms: Option<u32>,
}

/// A claim because of which a slot cannot move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotHolder {
    pub lock: LockName,
    pub claim: ClaimSummary,
}

/// All policies by prefix.
pub fn copy_policies(table: &Table) -> PolicySet {
    let policies = table.policies();
    policies
        .map(|(prefix, policy)| (prefix.clone(), policy.clone()))
        .collect()
}

/// All closures by prefix.
pub fn copy_closures(table: &Table) -> Vec<(Arc<str>, Closure)> {
    let closures = table.closures();
    closures
        .map(|(prefix, closure)| (prefix.clone(), closure.clone()))
        .collect()
}

/// Where the locks of a claim are, if not in this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimPlace {
    /// In another cluster.
    Other,
    /// This cluster was restored from a backup, and has not learned yet whether the locks have moved.
    Unknown,
}

type WaitingRead = oneshot::Sender<Result<(), ReadError>>;

/// Clones share the confirmation rounds.
#[derive(Clone)]
pub struct TableReader(Arc<TableReaderInner>);

struct TableReaderInner {
    group: RaftGroup,
    dispatcher: Arc<EffectDispatcher>,
    clock: SharedClock,
    /// Reads that wait for the next round. The round that is under way does not count for them: since it started, something
    /// may have been acknowledged.
    waiters: mpsc::Sender<WaitingRead>,
    /// The table contains everything that was acknowledged before this moment.
    complete_until: Mutex<Option<Instant>>,
    scanner: Scanner,
}

impl TableReader {
    /// The caller spawns the future, which confirms reads. Once it is dropped, they fail.
    pub(super) fn new(
        group: RaftGroup,
        dispatcher: Arc<EffectDispatcher>,
        clock: SharedClock,
    ) -> (Self, impl Future<Output = ()>) {
        let (waiters, queue) = mpsc::channel(ROUND_READS_MAX);
        let reader = Self(Arc::new(TableReaderInner {
            group,
            dispatcher,
            clock,
            waiters,
            complete_until: Mutex::default(),
            scanner: Scanner::default(),
        }));
        (reader.clone(), reader.run(queue))
    }

    /// Confirms round after round that this node leads. All reads that arrived before a round share it.
    async fn run(self, mut queue: mpsc::Receiver<WaitingRead>) {
        let mut waiters = Vec::new();
        while queue.recv_many(&mut waiters, ROUND_READS_MAX).await > 0 {
            let started = self.0.clock.now();
            let result = self.0.group.read_index().await.map(drop);
            if result.is_ok() {
                self.record_complete(started);
            }
            for sender in waiters.drain(..) {
                // The caller may have stopped waiting.
                drop(sender.send(result.clone()));
            }
        }
    }

    /// After `Ok`, the table on this node contains everything that was acknowledged before the call.
    ///
    /// # Errors
    /// See [`RaftGroup::read_index`].
    pub async fn ensure_linearizable(&self) -> Result<(), ReadError> {
        if !self.0.group.leadership().borrow().serving {
            return Err(ReadError::NotLeader);
        }
        let (sender, receiver) = oneshot::channel();
        // A closed queue drops the sender, which ends the wait.
        drop(self.0.waiters.send(sender).await);
        receiver
            .await
            .unwrap_or_else(|_| Err(ReadError::Stopped("reads have stopped".into())))
    }

    /// Waits until the table contains everything that was acknowledged before this call, also on a follower. Does not end
    /// without a quorum.
    pub async fn wait_until_confirmed(&self) {
        const CHECK_INTERVAL: Duration = Duration::from_millis(20);
        let asked_at = Some(self.0.clock.now());
        let is_complete = || *self.complete_until() >= asked_at;
        // A follower asks the leader regularly, see `table_age`.
        while self.ensure_linearizable().await.is_err() && !is_complete() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Records that the table contains everything that was acknowledged before a moment.
    pub fn record_complete(&self, until: Instant) {
        self.0.dispatcher.record_complete(until);
        let mut complete_until = self.complete_until();
        *complete_until = (*complete_until).max(Some(until));
    }

    fn complete_until(&self) -> MutexGuard<'_, Option<Instant>> {
        let complete_until = self.0.complete_until.lock();
        complete_until.unwrap_or_else(PoisonError::into_inner)
    }

    /// Milliseconds by which the table may be stale. [`UNKNOWN_AGE_MS`] if this process has not heard from a
    /// leader yet.
    fn age_ms(&self) -> u32 {
        let now = self.0.clock.now();
        let age = self.complete_until().map(|at| now.since(at));
        age.map_or(UNKNOWN_AGE_MS, millis_u32)
    }

    /// Milliseconds by which the data of these locks may be stale. A sidecar need not report what happens to a delegated
    /// lock, so the table knows its state only as of its last change.
    pub fn lock_age_ms<'a>(&self, names: impl IntoIterator<Item = &'a LockName>) -> u32 {
        let now = self.0.clock.now();
        let last_change = self.0.group.applied_table().read(|table, _| {
            let is_delegated = |name: &&LockName| !table.delegations_of(name).is_empty();
            let names = names.into_iter().filter(is_delegated);
            names.map(|name| table.lock_view(name).revision).min()
        });
        let Some(last_change) = last_change else {
            return self.age_ms();
        };
        let age = self.0.dispatcher.max_age(now, last_change);
        let age = age.and_then(|age| u32::try_from(age.as_millis()).ok());
        age.unwrap_or(UNKNOWN_AGE_MS).max(self.age_ms())
    }

    pub(super) fn now(&self) -> Instant {
        self.0.clock.now()
    }

    /// Asks the sidecars that have a delegation for one of these locks to make their local claims known, and waits until
    /// the table contains them.
    ///
    /// # Errors
    /// If a sidecar does not answer within a second, or within some seconds while the cluster is slow.
    pub async fn resolve_delegations(
        &self,
        names: &[LockName],
    ) -> Result<(), UnresolvedDelegation> {
        let is_slow = self
            .0
            .group
            .leadership()
            .borrow()
            .slowness
            .is_some_and(Slowness::delays_commits);
        let deadline = self.0.clock.now()
            + if is_slow {
                STORE_TIMEOUT
            } else {
                RESOLVE_TIMEOUT
            };
        loop {
            let found = self.0.group.applied_table().read(|table, _| {
                let delegated = names.iter().map(|name| (name, table.delegations_of(name)));
                let delegated = delegated.filter(|(_, delegations)| !delegations.is_empty());
                let delegated: Vec<_> = delegated.collect();
                // Watching one lock is enough: all sidecars are asked in each round, and rounds repeat until none is left.
                let first = delegated.first().map(|(name, _)| *name)?;
                let watch = self.0.dispatcher.watch(Watched::Lock(first.clone()));
                Some((delegated, watch))
            });
            let Some((delegated, watch)) = found else {
                return Ok(());
            };
            let claims = delegated.into_iter().flat_map(|(_, claims)| claims);
            for claim in claims {
                self.0
                    .dispatcher
                    .streams()
                    .send_event(&Effect::ResolveRequested { claim });
            }
            let mut watch = watch.ok_or(UnresolvedDelegation)?;
            let remaining = deadline.since(self.0.clock.now());
            if remaining.is_zero() {
                return Err(UnresolvedDelegation);
            }
            // The sidecar may reconnect meanwhile, and an event on its old stream is lost. So the next round asks again.
            let wait = remaining.min(RESOLVE_RETRY_INTERVAL);
            if tokio::time::timeout(wait, watch.changed()).await.is_err() {
                tracing::debug!("sidecar has not reported its local claims yet");
            }
        }
    }

    /// If the sweep has yet to reach this lock, watches it, which makes it go first. Waits for at most a second.
    pub async fn wait_until_swept(&self, name: &LockName) {
        let dispatcher = &self.0.dispatcher;
        let watch = self.read(|table| {
            let due = dispatcher.with_sweeper(table, |sweeper, now, backlog| {
                sweeper.free_locks(now, backlog, std::iter::once(name))
            });
            due.first()?;
            dispatcher.watch(Watched::Lock(name.clone()))
        });
        if let Some(mut watch) = watch
            && tokio::time::timeout(RESOLVE_TIMEOUT, watch.changed())
                .await
                .is_err()
        {
            tracing::debug!(lock = %name, "read shows a dead holder, because the sweep is slow");
        }
    }

    /// Passes the table to `read`. Nothing is applied meanwhile, so `read` must be quick.
    pub fn read<R>(&self, read: impl FnOnce(&Table) -> R) -> R {
        self.0.group.applied_table().read(|table, _| read(table))
    }

    /// Waits for a change, and returns whether there was one. A leader also gives up when it stops serving: its table may never
    /// change again, and the caller's next request goes to the new leader.
    async fn await_change(&self, watch: &mut ChangeWatch, deadline: Instant) -> bool {
        let mut leadership = self.0.group.leadership();
        let is_serving = leadership.borrow().serving;
        let remaining = deadline.since(self.0.clock.now());
        tokio::select! {
            biased;
            changed = tokio::time::timeout(remaining, watch.changed()) => changed.is_ok(),
            _ = leadership.wait_for(|it| !it.serving), if is_serving => false,
        }
    }

    /// Returns when the lock has changed since revision `after`, at the latest after `wait`.
    pub async fn wait_for_change(&self, name: &LockName, after: Revision, wait: Duration) {
        let deadline = self.0.clock.now() + wait.min(NODE_LONG_POLL_MAX);
        let watch_unchanged = |table: &Table| {
            if table.has_changed_since(name, after) || table.placement().is_away(name) {
                return None;
            }
            self.0.dispatcher.watch(Watched::Lock(name.clone()))
        };
        while let Some(mut watch) = self.read(watch_unchanged) {
            if !self.await_change(&mut watch, deadline).await {
                return;
            }
        }
    }

    /// A durable claim with the time that is left of its lease.
    fn with_time_left(&self, id: &TeamClaimId, mut view: DurableView) -> DurableView {
        if let Some(current) = self.lease(id) {
            view.left_ms = current.left_ms;
        }
        view
    }

    /// Fills in the times of a durable claim that the nodes measure.
    pub fn fill_claim_times(&self, view: &mut DurableView) {
        let waited = self.0.dispatcher.waited(view.claim.claim);
        view.waited_ms = millis(waited);
        if let DurableStage::Holding {
            leave_request: Some(request),
            ..
        } = &mut view.stage
        {
            request.left_ms = self.time_left(request.left_ms, request.since);
        }
    }

    /// Returns a durable claim when it has changed since revision `after`, at the latest after `wait`. `None` if the id is
    /// unknown.
    pub async fn wait_for_claim(
        &self,
        id: &TeamClaimId,
        after: Revision,
        wait: Duration,
    ) -> Option<DurableView> {
        let mut deadline = self.0.clock.now() + wait.min(NODE_LONG_POLL_MAX);
        loop {
            let (view, watch) = self.0.group.applied_table().read(|table, _| {
                let view = table.durable_view(id)?;
                let claim = table.durable_claim(id).filter(|_| view.revision <= after);
                let watch = claim.map(|claim| self.0.dispatcher.watch(Watched::Claim(claim)));
                Some((view, watch.flatten()))
            })?;
            let remaining = deadline.since(self.0.clock.now());
            let Some(mut watch) = watch.filter(|_| !remaining.is_zero()) else {
                return Some(self.with_time_left(id, view));
            };
            if !self.await_change(&mut watch, deadline).await {
                deadline = self.0.clock.now();
            }
        }
    }

    /// The locks of a durable claim, live or ended.
    pub fn claimed_locks(&self, id: &TeamClaimId) -> Option<Arc<[LockRequest]>> {
        let table = self.0.group.applied_table();
        table.read(|table, _| table.durable_locks(id))
    }

    /// The claims about which this identity may decide, oldest first, with their shown ids only.
    pub fn consents_for(&self, identity: &Arc<str>) -> Vec<PendingConsent> {
        let table = self.0.group.applied_table();
        table.read(|table, _| {
            let pending = table.pending_consents();
            let pending = pending.filter(|pending| pending.awaits_vote_of(identity));
            let mut pending: Vec<_> = pending.collect();
            pending.sort_unstable_by_key(|pending| pending.since);
            pending
                .into_iter()
                .map(|pending| table.consent_for_validators(pending))
                .collect()
        })
    }

    /// Waits for a change of a closing slot. `None` if there are too many watchers.
    pub fn watch_slot(&self, slot: HashSlot) -> Option<ChangeWatch> {
        self.read(|_table| self.0.dispatcher.watch(Watched::Slot(slot)))
    }

    /// Some claims that keep a slot in use.
    pub fn slot_holders(&self, slot: HashSlot) -> Vec<SlotHolder> {
        self.read(|table| {
            let users = table.slot_users(slot).take(SLOT_HOLDERS_MAX);
            let holders = users.map(|(lock, claim)| SlotHolder {
                lock: lock.clone(),
                claim,
            });
            holders.collect()
        })
    }

    /// How many claims the cluster has granted in a second, on average of the last minute. Sidecars grant delegated locks
    /// without the cluster.
    pub fn grants_per_second(&self) -> f64 {
        let (dispatcher, minute) = (&self.0.dispatcher, Duration::from_secs(60));
        let since = dispatcher.newest_older_than(minute).unwrap_or_default();
        let (grants, oldest) = self.read(|table| {
            let recent = table.history().take_while(|(at, _)| *at > since);
            let mut oldest = None;
            let grants = recent.filter(|(at, record)| {
                oldest = Some(*at);
                matches!(record.event, HistoryEvent::Granted { .. })
            });
            (grants.count(), oldest)
        });
        let age = oldest.map(|oldest| dispatcher.applied_age(oldest));
        let seconds = age.unwrap_or_default().as_secs_f64().max(1.0);
        (grants as f64 / seconds * 10.0).round() / 10.0
    }

    /// Where a lock is, if another cluster serves it.
    pub fn moved_lock(&self, name: &LockName) -> Option<v1::Moved> {
        let slot = HashSlot::of(name.as_str());
        let moved = self.read(|table| table.placement().moved(slot));
        // While the lock is about to move, this cluster still knows it.
        let moved = moved.filter(|moved| moved.to.is_some());
        moved.as_ref().map(Into::into)
    }

    /// Where the locks of a claim are, if this cluster does not serve all of them.
    pub fn place_of(&self, locks: &[LockRequest]) -> Option<ClaimPlace> {
        self.read(|table| {
            let placement = table.placement();
            let own_name = placement.fleet().map(|fleet| &fleet.own_name);
            let slots = locks.iter().map(|lock| HashSlot::of(lock.name.as_str()));
            let mut clusters = slots.filter_map(|slot| placement.moved(slot)?.to);
            let cluster = clusters.next()?;
            Some(match Some(&cluster) == own_name {
                true => ClaimPlace::Unknown,
                false => ClaimPlace::Other,
            })
        })
    }

    pub fn policies(&self) -> PolicySet {
        self.read(copy_policies)
    }

    pub fn closures(&self) -> Vec<(Arc<str>, Closure)> {
        self.read(copy_closures)
    }

    /// How long its own limit and the policies of its locks let a new claim hold.
    pub fn hold_max_ms(&self, take: &Take) -> Option<u32> {
        let table = self.0.group.applied_table();
        table.read(|table, _| table.hold_max_of(&take.acquire.locks, take.hold_max_ms))
    }

    /// The longest lease that the API and the policies of these locks allow.
    pub fn lease_max_ms(&self, locks: &[LockRequest]) -> u32 {
        let limit = u32::try_from(TTL_MS_MAX).unwrap_or(u32::MAX);
        self.read(|table| {
            let policies = locks.iter().filter_map(|lock| table.policy_of(&lock.name));
            let limits = policies.filter_map(|(_, policy)| policy.ttl_max_ms);
            limits.chain([limit]).min().unwrap_or(limit)
        })
    }

    /// The live claim with this id, and what is left of its lease.
    pub fn lease(&self, id: &TeamClaimId) -> Option<CurrentLease> {
        let found = self.0.group.applied_table().read(|table, _| {
            let claim = table.durable_claim(id)?;
            let record = table.claim(claim)?;
            let granted_at = match record.stage {
                ClaimStage::Holding { granted_at, .. } => granted_at,
                // The hold begins with the grant.
                ClaimStage::Waiting { .. } => table.counters().revision,
            };
            let lease = table.lease(claim)?.clone();
            let hold_max_ms = table.hold_max_of(&record.locks, lease.hold_max_ms);
            Some((claim, lease, granted_at, hold_max_ms))
        });
        let (claim, lease, granted_at, hold_max_ms) = found?;
        Some(CurrentLease {
            claim,
            left_ms: self.time_left(lease.ttl_ms, lease.renewed_at),
            hold_left_ms: hold_max_ms.map(|ms| self.time_left(ms, granted_at)),
            lease,
        })
    }

    /// Reads keys.
    pub fn keys(&self, compares: &[Compare]) -> DurableReply {
        self.read(|table| match table.moved_key(compares) {
            Some(refusal) => DurableReply::Refused(refusal),
            None => {
                let keys = compares.iter().map(|it| table.key_view(&it.lock));
                DurableReply::Keys(KeysReply {
                    is_applied: true,
                    keys: keys.collect(),
                })
            }
        })
    }

    /// The commands that end the expired holders and lock-delays of these keys.
    pub fn overdue_keys(&self, compares: &[Compare]) -> Vec<Command> {
        let (dispatcher, names) = (&self.0.dispatcher, compares.iter().map(|it| &it.lock));
        self.read(|table| {
            let holders = names
                .clone()
                .filter_map(|name| table.lock(name)?.holders.claims().next().copied());
            let keys = holders.filter(|claim| table.lease(*claim).is_some_and(|it| it.is_key));
            let overdue = keys.filter_map(|claim| Some((claim, dispatcher.overdue_lease(claim)?)));
            let overdue: Vec<(ClaimRef, RenewalNumber)> = overdue.collect();
            if !overdue.is_empty() {
                return vec![Command::ExpireLeases(overdue)];
            }
            dispatcher.with_sweeper(table, |it, now, backlog| it.free_locks(now, backlog, names))
        })
    }

    /// Fills in how much is left of each lease.
    pub fn fill_key_times(&self, keys: &mut [KeyView]) {
        for key in keys {
            let Some(holder) = &mut key.holder else {
                continue;
            };
            let lock = LockRequest {
                name: key.lock.clone(),
                mode: Mode::Exclusive,
            };
            let id = self.read(|table| {
                let lease = table.lease(*table.lock(&key.lock)?.holders.claims().next()?)?;
                (holder.id.as_ref() == Some(&lease.id.id)).then(|| lease.id.clone())
            });
            let lease = id.and_then(|id| self.lease(&id));
            // The timer is exact, whereas ages of revisions are sampled.
            let timer = lease
                .as_ref()
                .and_then(|it| self.0.dispatcher.lease_left(it.claim));
            let timer_ms = timer.and_then(|it| u32::try_from(it.as_micros().div_ceil(1_000)).ok());
            holder.hold_left_ms = lease.and_then(|lease| lease.hold_left_ms);
            holder.left_ms = match holder.left_ms > self.lease_max_ms(&[lock]) {
                true => LONGEST_TTL_MS,
                false => self
                    .time_left(holder.left_ms, holder.renewed_at)
                    .min(timer_ms.unwrap_or(u32::MAX)),
            };
        }
    }

    /// The most that can be left of a time that began with a revision, in milliseconds.
    pub(super) fn time_left(&self, whole_ms: u32, since: Revision) -> u32 {
        let age = self.0.dispatcher.applied_age(since);
        whole_ms.saturating_sub(millis_u32(age))
    }

    /// The most that can be left of the leases of the durable claims that hold a lock, in milliseconds. `None` if there is
    /// no such claim.
    pub fn lease_left_ms(&self, name: &LockName) -> Option<u32> {
        let timers: Vec<LeaseTimer> = self.0.group.applied_table().read(|table, _| {
            let holders = table.lock_view(name).holders.into_iter();
            holders
                .filter_map(|holder| table.lease_timer(holder.claim))
                .collect()
        });
        let left = |timer: &LeaseTimer| self.time_left(timer.ttl_ms, timer.renewed_at);
        timers.iter().map(left).max()
    }

    /// The reply to a renewal that was applied.
    pub fn renewal_reply(&self, id: &TeamClaimId, renewed: Option<RenewedLease>) -> DurableReply {
        let table = self.0.group.applied_table();
        table.read(|table, _| table.renewal_reply(id, renewed))
    }

    /// Runs a query whose access the caller has checked. A long poll waits for its change.
    pub async fn poll_query(
        &self,
        query: &AnyQuery,
        rights: &Rights,
    ) -> Result<AnyOutput, ScannerBusy> {
        if let Some(poll) = query.get::<GetLock>()
            && let Some(after) = poll.waits_after()
        {
            self.wait_for_change(&poll.name, after, poll.wait).await;
        } else if let Some(poll) = query.get::<ListHistory>()
            && !query.wait().is_zero()
        {
            let page = self.poll_history(poll.clone(), rights).await;
            return Ok(AnyOutput::new::<ListHistory>(page));
        }
        self.0.scanner.run(query, self, rights.readable()).await
    }

    /// Waits for the first record that the caller may read.
    async fn poll_history(&self, mut poll: ListHistory, rights: &Rights) -> HistoryPage {
        let deadline = self.0.clock.now() + poll.wait.min(NODE_LONG_POLL_MAX);
        loop {
            let remaining = deadline.since(self.0.clock.now());
            // The watch begins before the read, so it misses no record.
            let watch = self.read(|_table| self.0.dispatcher.watch(Watched::History));
            let visible = rights.readable();
            let mut page = poll.run(self, &visible);
            poll.redact(&mut page, &visible);
            let is_over = poll.is_news(&page) || remaining.is_zero();
            let Some(mut watch) = watch.filter(|_| !is_over) else {
                return page;
            };
            (poll.query.after, poll.since) = (page.up_to, None);
            if !self.await_change(&mut watch, deadline).await {
                return page;
            }
        }
    }
}

impl QuerySource for TableReader {
    fn with_table(&self, read: &mut dyn FnMut(&Table)) {
        self.read(read);
    }

    fn min_age(&self, revision: Revision) -> Duration {
        self.0.dispatcher.min_age(self.0.clock.now(), revision)
    }

    fn newest_older_than(&self, source: HistorySource, age: Duration) -> Option<Revision> {
        match source {
            HistorySource::Table => self.0.dispatcher.newest_older_than(age),
            HistorySource::Attempts => {
                let age_ms = u64::try_from(age.as_millis()).ok()?;
                Some(first_number_at(self.0.clock.unix_ms().checked_sub(age_ms)?))
            }
        }
    }

    fn fill_times(&self, records: &mut [HistoryView]) {
        self.0.dispatcher.fill_times(records);
    }

    fn attempts_after(&self, query: &HistoryQuery) -> HistoryPage {
        self.0.dispatcher.telemetry().attempts_after(query)
    }

    fn contention(&self, window: TimeWindow, limit: usize, visible: &NameFilter) -> ContentionView {
        let now = self.0.clock.now();
        let report =
            |tracker: &mut ContentionTracker| tracker.report_of(now, window, limit, visible);
        self.0.dispatcher.telemetry().with_contention(report)
    }
}
