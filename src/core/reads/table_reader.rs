//! Reads the lock table: linearizable reads with Raft's ReadIndex, or possibly stale reads with a stated age.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::failure::ReadFailure;
use super::scanner::Scanner;
use crate::auth::access::Rights;
use crate::entries::effect_dispatcher::EffectDispatcher;
use crate::entries::watchers::ChangeWatch;
use crate::raft::group::{RaftGroup, ReadError};
use crate::reports::attempt_log::first_number_at;
use crate::reports::present_holders::present_hold;
use sidelock_config::limits::NODE_LONG_POLL_MAX;
use sidelock_leader::requests::delegations::{Resolution, UnresolvedDelegation};
use sidelock_leader::requests::wait::{Wait, WaitEnd, Watched};
use sidelock_leader::table_times::TableTimes;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::{Instant, SharedClock, WallTime};
use sidelock_queries::history::ListHistory;
use sidelock_queries::locks::GetLock;
use sidelock_queries::{AnyOutput, AnyQuery, Query, QuerySource};
use sidelock_table::Table;
use sidelock_table::command::{Closure, PolicySet};
use sidelock_table::duration::millis_u32;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::{LockName, Revision, SessionId, Token};
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_table::views::locks::{HistoryPage, HistoryQuery, HistorySource, HistoryView};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_views::fleet::moves::SlotHolderBody;
use sidelock_views::freshness::UNKNOWN_AGE_MS;

/// How long a read waits for the sweep to reach its lock.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(1);
/// Reads that share one confirmation. Further ones wait for a later round.
const ROUND_READS_MAX: usize = 65_536;
/// How many claims explain why a slot cannot move.
const SLOT_HOLDERS_MAX: usize = 10;

/// Where a lock is, if another cluster serves it.
pub(crate) fn moved_lock(table: &Table, name: &LockName) -> Option<MovedSlot> {
    let moved = table.placement().moved(HashSlot::of(name.as_str()));
    // While the lock is about to move, this cluster still knows it.
    moved.filter(|moved| moved.to.is_some())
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

pub(crate) struct DelegationPause<'a>(&'a EffectDispatcher, NameFilter);

impl Drop for DelegationPause<'_> {
    fn drop(&mut self) {
        self.0.leader().delegation_pauses().end(&self.1);
    }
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
    wall_time: WallTime,
    scanner: Scanner,
}

impl TableReader {
    /// The caller spawns the future, which confirms reads. Once it is dropped, they fail.
    pub(crate) fn new(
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
            wall_time: WallTime::default(),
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
        let is_complete = || self.complete_until() >= asked_at;
        // A follower asks the leader regularly, see `table_age`.
        while self.ensure_linearizable().await.is_err() && !is_complete() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Records that the table contains everything that was acknowledged before a moment.
    pub fn record_complete(&self, until: Instant) {
        self.times(|times, _| times.record_complete(until));
    }

    fn complete_until(&self) -> Option<Instant> {
        self.times(|times, _| times.complete_until())
    }

    /// `access` also gets the current time. It must not lock the table.
    pub(crate) fn times<R>(&self, access: impl FnOnce(&mut TableTimes, Instant) -> R) -> R {
        access(self.0.dispatcher.leader().times_mut(), self.now())
    }

    /// A selection of the table's revisions, oldest first, with the Unix times in milliseconds at which this node applied them.
    pub fn applied_unix_times(&self) -> Vec<(Revision, u64)> {
        let changes = self.times(|times, now| times.changes_since_boot(now));
        let convert = |(revision, at)| (revision, self.0.wall_time.unix_ms(self.now(), at));
        changes.into_iter().map(convert).collect()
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
        let last_change = self.0.group.applied_table().read(|table, _| {
            let is_delegated = |name: &&LockName| !table.delegations_of(name).is_empty();
            let names = names.into_iter().filter(is_delegated);
            names.map(|name| table.lock_view(name).revision).min()
        });
        let Some(last_change) = last_change else {
            return self.age_ms();
        };
        let age = self.times(|times, now| times.since_load().max_age(now, last_change));
        let age = age.and_then(|age| u32::try_from(age.as_millis()).ok());
        age.unwrap_or(UNKNOWN_AGE_MS).max(self.age_ms())
    }

    pub(crate) fn now(&self) -> Instant {
        self.0.clock.now()
    }

    /// Asks the sidecars that have a delegation for one of these locks to make their local claims known, and waits until
    /// the table contains them. For `token`, see [`Resolution::for_token`].
    ///
    /// # Errors
    /// If a sidecar does not answer within a second, or within some seconds while the cluster is slow.
    pub async fn resolve_delegations(
        &self,
        names: &[LockName],
        token: Option<Token>,
    ) -> Result<(), UnresolvedDelegation> {
        let role = self.0.group.leadership().borrow().role();
        let resolution =
            self.read(|table| Resolution::begin(self.now(), role, table, names.to_vec()));
        let resolution = resolution.for_token(token);
        let begin_round = |table: &Table| {
            let round = resolution.next_round(self.now(), table)?;
            Ok(round.map(|wait| (self.begin_wait(&wait), wait)))
        };
        while let Some((watch, wait)) = self.read(begin_round)? {
            if self.finish_wait(watch, wait).await == WaitEnd::TooManyWatchers {
                return Err(UnresolvedDelegation);
            }
        }
        Ok(())
    }

    /// Until the result is dropped, new entries delegate no lock with these names.
    pub(crate) fn pause_delegations(&self, names: NameFilter) -> DelegationPause<'_> {
        self.0.dispatcher.leader().delegation_pauses().begin(&names);
        DelegationPause(&self.0.dispatcher, names)
    }

    /// Call it under the table's lock, together with the decision to wait.
    pub(crate) fn begin_wait(&self, wait: &Wait) -> Option<ChangeWatch> {
        self.watch(wait.subject.clone())
    }

    pub(crate) async fn finish_wait(&self, watch: Option<ChangeWatch>, wait: Wait) -> WaitEnd {
        for event in &wait.events {
            self.0.dispatcher.streams().send_event(event);
        }
        match watch {
            Some(mut watch) => match self.await_change(&mut watch, wait.until).await {
                true => WaitEnd::Changed,
                false => WaitEnd::Unchanged,
            },
            None => WaitEnd::TooManyWatchers,
        }
    }

    fn watch(&self, subject: Watched) -> Option<ChangeWatch> {
        self.0.dispatcher.watchers().watch(subject)
    }

    /// If the sweep has yet to reach this lock, watches it, which makes it go first. Waits for at most a second.
    pub(super) async fn wait_until_swept(&self, name: &LockName) {
        let watch = self.read(|table| {
            let (mut leader, names) = (self.0.dispatcher.leader(), std::iter::once(name));
            leader.free_locks(self.now(), table, names).first()?;
            self.watch(Watched::Lock(name.clone()))
        });
        if let Some(mut watch) = watch
            && tokio::time::timeout(SWEEP_TIMEOUT, watch.changed())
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
        let is_serving =
            leadership.borrow().serving && !mutants::is_active(Mutant::WaitsStayWithOldLeader);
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
            self.watch(Watched::Lock(name.clone()))
        };
        while let Some(mut watch) = self.read(watch_unchanged) {
            if !self.await_change(&mut watch, deadline).await {
                return;
            }
        }
    }

    /// Waits for a change of a closing slot. `None` if there are too many watchers.
    pub fn watch_slot(&self, slot: HashSlot) -> Option<ChangeWatch> {
        self.read(|_table| self.watch(Watched::Slot(slot)))
    }

    /// Some claims that keep a slot in use.
    pub fn slot_holders(&self, slot: HashSlot) -> Vec<SlotHolderBody> {
        self.read(|table| {
            let users = table.slot_users(slot).take(SLOT_HOLDERS_MAX);
            let holders = users.map(|(lock, claim)| SlotHolderBody {
                lock: lock.to_string(),
                claim_id: claim.info.claim_id.to_string(),
                identity: claim.identity.to_string(),
            });
            holders.collect()
        })
    }

    /// How many claims the cluster has granted in a second, on average of the last minute. Sidecars grant delegated locks
    /// without the cluster.
    pub fn grants_per_second(&self) -> f64 {
        let since = self.newest_older_than(HistorySource::Table, Duration::from_mins(1));
        let since = since.unwrap_or_default();
        let (grants, oldest) = self.read(|table| {
            let recent = table.gapless_history().take_while(|(at, _)| *at > since);
            let mut oldest = None;
            let grants = recent.filter(|(at, record)| {
                oldest = Some(*at);
                matches!(record.event, HistoryEvent::Granted { .. })
            });
            (grants.count(), oldest)
        });
        let age = oldest.map(|oldest| self.times(|it, now| it.applied().min_age(now, oldest)));
        let seconds = age.unwrap_or_default().as_secs_f64().max(1.0);
        (grants as f64 / seconds * 10.0).round() / 10.0
    }

    pub fn policies(&self) -> PolicySet {
        self.read(copy_policies)
    }

    pub fn closures(&self) -> Vec<(Arc<str>, Closure)> {
        self.read(copy_closures)
    }

    /// The most that can be left of a time that began with a revision, in milliseconds.
    pub(crate) fn time_left(&self, whole_ms: u32, since: Revision) -> u32 {
        self.times(|times, now| times.time_left(now, whole_ms, since))
    }

    /// The most that can be left of the leases of the durable claims that hold a lock, in milliseconds. `None` if there is
    /// no such claim.
    pub fn lease_left_ms(&self, name: &LockName) -> Option<u32> {
        self.read(|table| {
            let holders = table.lock_view(name).holders.into_iter();
            holders
                .filter_map(|it| table.lease_left_ms(it.claim, |at| self.lease_age(at)))
                .max()
        })
    }

    /// Runs a query whose access the caller has checked. A long poll waits for its change.
    pub(super) async fn poll_query(
        &self,
        query: &AnyQuery,
        rights: &Rights,
    ) -> Result<AnyOutput, ReadFailure> {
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
            let watch = self.read(|_table| self.watch(Watched::History));
            let page = poll.run(self, &rights.readable());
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
        self.times(|times, now| times.since_load().min_age(now, revision))
    }

    fn lease_age(&self, revision: Revision) -> Duration {
        self.times(|times, now| times.applied().min_age(now, revision))
    }

    fn newest_older_than(&self, source: HistorySource, age: Duration) -> Option<Revision> {
        match source {
            HistorySource::Table => self.times(|it, now| it.applied().newest_older_than(now, age)),
            HistorySource::Attempts => {
                let age_ms = u64::try_from(age.as_millis()).ok()?;
                Some(first_number_at(self.0.clock.unix_ms().checked_sub(age_ms)?))
            }
        }
    }

    fn fill_times(&self, records: &mut [HistoryView]) {
        self.times(|times, now| {
            for view in records {
                times.fill_record(now, view, |at| self.0.wall_time.unix_ms(now, at));
            }
        });
    }

    fn attempts_after(&self, query: &HistoryQuery) -> HistoryPage {
        self.0.dispatcher.telemetry().attempts_after(query)
    }

    fn contention(&self, window: TimeWindow, limit: usize, visible: &NameFilter) -> ContentionView {
        let now = self.0.clock.now();
        // No entry can be applied during a report. The table's lock shows that to Raft's thread, which must not wait.
        self.read(|table| {
            let holder_of = |lock: &LockName| present_hold(table, lock, |at| self.min_age(at));
            let telemetry = self.0.dispatcher.telemetry();
            telemetry.with_contention(|it| it.report_of(now, window, limit, visible, holder_of))
        })
    }

    fn sidecar_version(&self, session: SessionId) -> Option<String> {
        let version = self.0.dispatcher.streams().sidecar_version(session)?;
        Some(version.to_string())
    }
}
