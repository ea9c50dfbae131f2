//! Distributes the effects of each applied entry: to the sidecars' streams, to the timers, and to readers that wait for a
//! change. It runs under the table's lock, so everything here is quick.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use super::expiry_timers::ExpiryTimers;
use super::history_retention::{HistoryRetention, HistoryTrimmer};
use super::late_revisions::LateRevisions;
use super::leader_telemetry::LeaderTelemetry;
use super::lease_timers::LeaseTimers;
use super::policy_feed::PolicyFeed;
use super::revision_ages::{AgeSamples, RevisionAges};
use super::stream_outbox::SessionStreams;
use super::table_quota::QuotaSetter;
use crate::storage::state_machine::ApplyListener;
use sidelock_platform::clock::{Instant, SharedClock, WallTime};
use sidelock_table::command::{Closure, Command, FleetCommand};
use sidelock_table::durable::lease::CLOCK_STEP_MS;
use sidelock_table::duration::millis_u32;
use sidelock_table::effect::Effect;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::SlotState;
use sidelock_table::id::{ClaimRef, LockName, RenewalNumber, Revision, SessionId};
use sidelock_table::state::lock_table::{HistoryEvent, Table};
use sidelock_table::state::record_details::RecordTime;
use sidelock_table::views::locks::HistoryView;
use sidelock_timers::hot_locks::HotLocks;
use sidelock_timers::sweeper::{Backlog, Sweeper, has_due_timers};
use sidelock_timers::wait_times::WaitTimes;

/// Readers that can wait for changes of locks and durable claims on this node. Further ones get their answer at once.
const WATCHERS_MAX: usize = 262_144;
/// After this time, a command without effect is proposed again.
const REVOKE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A slot cannot open again while its locks are reviewed, which takes some milliseconds.
const SLOT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often the leader logs that time has passed, while durable claims hold.
const CLOCK_INTERVAL: Duration = Duration::from_millis(CLOCK_STEP_MS as u64);

pub struct EffectDispatcher {
    clock: SharedClock,
    wall_time: WallTime,
    telemetry: LeaderTelemetry,
    streams: SessionStreams,
    policy_feed: Mutex<PolicyFeed>,
    feed_changed: Notify,
    timers: Mutex<ReplicaTimers>,
    watchers: Mutex<Watchers>,
}

#[derive(Default)]
struct ReplicaTimers {
    expiry: ExpiryTimers,
    leases: LeaseTimers,
    sweeper: Sweeper,
    waits: WaitTimes,
    hot_locks: HotLocks,
    /// When the grace of each closure is over, if something happens then.
    closures: BTreeMap<Arc<str>, (Revision, Instant)>,
    /// When each closing hash slot opens again.
    closing_slots: BTreeMap<HashSlot, (Revision, Instant)>,
    /// When validators must have decided about each claim.
    consents: BTreeMap<ClaimRef, Instant>,
    revision_ages: RevisionAges,
    /// When this node, its earlier processes or its peers applied which revision. Unlike `revision_ages`, it survives snapshots: it
    /// gives only least ages.
    applied_times: RevisionAges,
    /// The last revision of the ages that were merged and are not saved yet.
    merged_until: Option<Revision>,
    late_revisions: LateRevisions,
    /// The last revision in the `applied_times` of an earlier process.
    restored_revision: Revision,
    last_revision: Revision,
    /// See [`sidelock_table::state::lock_table::Counters::clock_revision`].
    clock_revision: Revision,
    /// Measured on this node: how long claims held their locks at least. Only for claims whose sidecar did not report it,
    /// by the revision of their history record.
    hold_durations: BTreeMap<Revision, Duration>,
    /// Whether this node served at the last tick.
    serving: bool,
    history: HistoryTrimmer,
    quota: QuotaSetter,
    last_clock_step: Option<Instant>,
    apply_started: Instant,
    last_apply_time: Duration,
}

/// What readers can wait for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Watched {
    Lock(LockName),
    /// A durable claim.
    Claim(ClaimRef),
    /// The history of all locks.
    History,
    /// A closing hash slot.
    Slot(HashSlot),
}

#[derive(Default)]
struct Watchers {
    next_id: u64,
    count: usize,
    by_subject: BTreeMap<Watched, Vec<(u64, oneshot::Sender<()>)>>,
    /// The newest history record of which [`Watched::History`] was notified.
    newest_record: Option<Revision>,
}

impl Watchers {
    /// Further changes of these locks happen at another cluster.
    fn notify_moved_locks(&mut self, table: &Table) {
        let is_moved =
            |it: &&Watched| matches!(it, Watched::Lock(name) if table.placement().is_away(name));
        let moved: Vec<Watched> = self.by_subject.keys().filter(is_moved).cloned().collect();
        for subject in &moved {
            self.notify(subject);
        }
    }

    fn locks_after(&self, after: Option<LockName>, count: usize) -> Vec<LockName> {
        let from = after.map_or(Bound::Unbounded, |it| Bound::Excluded(Watched::Lock(it)));
        let subjects = self.by_subject.range((from, Bound::Unbounded));
        // Locks sort before all other subjects.
        let locks = subjects.map_while(|(subject, _)| match subject {
            Watched::Lock(name) => Some(name.clone()),
            Watched::Claim(_) | Watched::History | Watched::Slot(_) => None,
        });
        locks.take(count).collect()
    }

    fn notify(&mut self, subject: &Watched) {
        if let Some(list) = self.by_subject.remove(subject) {
            self.count -= list.len();
            for (_, sender) in list {
                if sender.send(()).is_err() {
                    tracing::trace!("watcher has gone");
                }
            }
        }
    }
}

impl EffectDispatcher {
    /// The table reports its state when this becomes its listener.
    pub fn new(clock: SharedClock, telemetry: LeaderTelemetry) -> Self {
        Self {
            clock,
            wall_time: WallTime::default(),
            telemetry,
            streams: SessionStreams::default(),
            policy_feed: Mutex::default(),
            feed_changed: Notify::new(),
            timers: Mutex::default(),
            watchers: Mutex::default(),
        }
    }

    pub fn telemetry(&self) -> &LeaderTelemetry {
        &self.telemetry
    }

    pub fn streams(&self) -> &SessionStreams {
        &self.streams
    }

    /// Locked after the table, and only with it.
    pub fn policy_feed(&self) -> MutexGuard<'_, PolicyFeed> {
        self.policy_feed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the streams after each change of the feed. Never ends.
    pub async fn announce_policy_changes(&self) {
        loop {
            self.feed_changed.notified().await;
            self.streams.announce_feed().await;
        }
    }

    /// A resting session lives for as long as a stream is attached to it.
    pub fn record_attach(&self, session: SessionId) {
        self.timers().expiry.record_attach(session);
    }

    pub fn record_detach(&self, session: SessionId) {
        self.timers().expiry.record_detach(session);
    }

    /// See [`ExpiryTimers::stall_count`].
    pub fn stall_count(&self) -> u64 {
        self.timers().expiry.stall_count()
    }

    pub fn is_overloaded(&self) -> bool {
        let now = self.clock.now();
        self.timers().expiry.grace_period().is_overloaded(now)
    }

    /// See [`ExpiryTimers::record_edge_delay`].
    pub fn record_edge_delay(&self, delay: Duration) {
        let now = self.clock.now();
        self.timers().expiry.record_edge_delay(now, delay);
    }

    /// How long it took to apply the last entry and to distribute its effects.
    pub fn last_apply_time(&self) -> Duration {
        self.timers().last_apply_time
    }

    /// Returns the commands that are due; `serving_term` as in [`ExpiryTimers::tick`].
    pub fn tick(&self, now: Instant, serving_term: Option<u64>) -> Vec<Command> {
        let mut timers = self.timers();
        timers.serving = serving_term.is_some();
        let mut due = timers.expiry.tick(now, serving_term);
        if timers.serving {
            due.extend(timers.due_closures(now));
            due.extend(timers.due_slots(now));
            due.extend(timers.due_consents(now));
            due.extend(timers.due_history_trims(now));
            due.extend(timers.quota.due_command(now));
            due.extend(timers.due_clock_step(now));
        }
        due
    }

    /// See [`has_due_timers`].
    pub fn has_due_timers(&self) -> bool {
        let timers = self.timers();
        has_due_timers(&timers.expiry, &timers.leases)
    }

    /// An entry took this long from its proposal to its replies.
    pub fn record_commit(&self, took: Duration) {
        let mut timers = self.timers();
        timers.hot_locks.record_commit(took);
        timers.sweeper.record_commit(self.clock.now(), took);
    }

    /// `access` also gets the current time. Call it under the table's lock.
    pub fn with_sweeper<R>(
        &self,
        table: &Table,
        access: impl FnOnce(&mut Sweeper, Instant, &mut Backlog<'_>) -> R,
    ) -> R {
        let timers = &mut *self.timers();
        let mut backlog = Backlog {
            table,
            expiry: &mut timers.expiry,
            leases: &mut timers.leases,
            applied: &timers.applied_times,
            watched_after: &|after, count| self.watchers().locks_after(after, count),
        };
        access(&mut timers.sweeper, self.clock.now(), &mut backlog)
    }

    /// Sets how much history this node keeps when it leads.
    pub fn set_history_retention(&self, retention: HistoryRetention) {
        self.timers().history.set_retention(retention);
    }

    /// Sets the quota that the table gets when this node leads.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.timers().quota.wanted = bytes;
    }

    /// Continues with the ages of an earlier process. Call it before the table reports its state.
    pub fn restore_applied_ages(&self, samples: &AgeSamples) {
        let mut timers = self.timers();
        timers.applied_times.merge(samples);
        timers.restored_revision = samples.last_revision();
    }

    /// Takes over the ages of another node. If they are greater, this returns true, and the caller restarts the timers.
    pub fn merge_applied_ages(&self, samples: &AgeSamples) -> bool {
        let mut timers = self.timers();
        let has_changed = timers.applied_times.merge(samples);
        if has_changed {
            timers.merged_until = timers.merged_until.max(Some(samples.last_revision()));
        }
        has_changed
    }

    /// True once after [`Self::merge_applied_ages`] has changed something, when this node has applied those revisions.
    pub fn take_has_merged_ages(&self) -> bool {
        let mut timers = self.timers();
        let applied = timers.last_revision;
        timers.merged_until.take_if(|it| *it <= applied).is_some()
    }

    /// Recomputes the deadlines that count from a revision. The time that has passed still counts. Call it under the table's lock.
    pub fn restart_timers(&self, table: &Table) {
        let now = self.clock.now();
        self.timers().restart_timers(now, table);
    }

    /// The last revision that this node has applied while it caught up.
    pub fn last_late_revision(&self) -> Revision {
        self.timers().late_revisions.last()
    }

    /// The last change of the table, and how long ago it was applied.
    pub fn last_change(&self) -> AgeSamples {
        let timers = self.timers();
        let (at, revision) = (self.clock.now(), timers.last_revision);
        let ages = vec![(revision, timers.applied_times.min_age(at, revision))];
        AgeSamples { at, ages }
    }

    /// A selection of the changes after a revision that this node has applied.
    pub fn applied_ages(&self, after: Revision) -> AgeSamples {
        let timers = self.timers();
        let mut samples = timers.applied_times.samples_after(self.clock.now(), after);
        samples.ages.retain(|(it, _)| *it <= timers.last_revision);
        samples
    }

    /// A selection of the changes since the boot, oldest first, with the Unix time of each in milliseconds.
    pub fn applied_unix_times(&self) -> Vec<(Revision, u64)> {
        let AgeSamples { at: now, ages } = self.applied_ages(Revision(0));
        let joined_at = self.timers().late_revisions.joined_at();
        let times = ages.into_iter().filter_map(|(revision, age)| {
            let at = Instant::from_boot(now.since_boot().checked_sub(age)?);
            (revision >= joined_at).then(|| (revision, self.wall_time.unix_ms(now, at)))
        });
        times.collect()
    }

    /// How long ago this node certainly applied a revision, also in an earlier process.
    pub fn applied_age(&self, revision: Revision) -> Duration {
        let now = self.clock.now();
        self.timers().applied_times.min_age(now, revision)
    }

    /// See [`LeaseTimers::time_left`].
    pub fn lease_left(&self, claim: ClaimRef) -> Option<Duration> {
        let now = self.clock.now();
        self.timers().leases.time_left(now, claim)
    }

    /// See [`LeaseTimers::overdue`].
    pub fn overdue_lease(&self, claim: ClaimRef) -> Option<RenewalNumber> {
        let (now, timers) = (self.clock.now(), self.timers());
        timers
            .leases
            .overdue(now, claim, timers.expiry.grace_period())
    }

    /// The table contains everything that was acknowledged before this moment.
    pub fn record_complete(&self, until: Instant) {
        self.timers().late_revisions.record_confirmed(until);
    }

    /// See [`WaitTimes::waited`].
    pub fn waited(&self, claim: ClaimRef) -> Duration {
        let now = self.clock.now();
        self.timers().waits.waited(now, claim)
    }

    /// `access` also gets the current time. It must not lock the table.
    pub fn with_hot_locks<R>(&self, access: impl FnOnce(&HotLocks, Instant) -> R) -> R {
        access(&self.timers().hot_locks, self.clock.now())
    }

    /// See [`RevisionAges::min_age`].
    pub fn min_age(&self, now: Instant, revision: Revision) -> Duration {
        self.timers().revision_ages.min_age(now, revision)
    }

    /// See [`RevisionAges::max_age`].
    pub fn max_age(&self, now: Instant, revision: Revision) -> Option<Duration> {
        self.timers().revision_ages.max_age(now, revision)
    }

    /// The newest revision that is older than `age`, also if an earlier process applied it. `None` if there is none.
    pub fn newest_older_than(&self, age: Duration) -> Option<Revision> {
        let now = self.clock.now();
        self.timers().applied_times.newest_older_than(now, age)
    }

    /// Fills in what only this node knows: the times that the log lacks, and how long claims held their locks where their
    /// sidecars have not reported it.
    pub fn fill_times(&self, records: &mut [HistoryView]) {
        let timers = self.timers();
        let now = self.clock.now();
        let unix_ms = |age| {
            let at = Instant::from_boot(now.since_boot().saturating_sub(age));
            self.wall_time.unix_ms(now, at)
        };
        for view in records {
            if timers.late_revisions.contains(view.revision) {
                continue;
            }
            if view.record.details.time == RecordTime::Unlogged {
                view.unix_ms = timers.record_age(now, view.revision).map(unix_ms);
            }
            timers.fill_durations(now, view);
        }
    }

    /// Waits for a change. Call it under the table's lock, so that no change is missed. `None` if there are too many
    /// watchers.
    pub fn watch(self: &Arc<Self>, subject: Watched) -> Option<ChangeWatch> {
        let (sender, changed) = oneshot::channel();
        let mut watchers = self.watchers();
        if watchers.count >= WATCHERS_MAX {
            return None;
        }
        watchers.count += 1;
        watchers.next_id += 1;
        let id = watchers.next_id;
        let list = watchers.by_subject.entry(subject.clone()).or_default();
        list.push((id, sender));
        Some(ChangeWatch {
            id,
            subject,
            changed,
            dispatcher: Arc::clone(self),
        })
    }

    fn notify_watchers(&self, table: &Table, effects: &[Effect]) {
        let mut watchers = self.watchers();
        if watchers.count == 0 {
            return;
        }
        let newest = table.history().next().map(|(revision, _)| revision);
        if newest > watchers.newest_record {
            watchers.newest_record = newest;
            watchers.notify(&Watched::History);
        }
        if effects.contains(&Effect::SlotsChanged) {
            watchers.notify_moved_locks(table);
        }
        for effect in effects {
            let subject = match effect {
                Effect::LockChanged { lock, .. } => Watched::Lock(lock.clone()),
                Effect::DurableChanged(claim) => Watched::Claim(*claim),
                Effect::ClosingSlotChanged(slot) => Watched::Slot(*slot),
                _ => continue,
            };
            watchers.notify(&subject);
        }
    }

    /// Held only for a few lines, never across an await. Locked after the table, never before it.
    fn timers(&self) -> MutexGuard<'_, ReplicaTimers> {
        self.timers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The same rules as for [`Self::timers`] apply. Locked after the timers, never before them.
    fn watchers(&self) -> MutexGuard<'_, Watchers> {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ApplyListener for EffectDispatcher {
    fn before_apply(&self) {
        self.timers().apply_started = self.clock.now();
    }

    fn on_applied(&self, table: &Table, unix_ms: u64, effects: &[Effect]) {
        let now = self.clock.now();
        {
            let mut timers = self.timers();
            timers.expiry.apply_effects(now, table, effects);
            timers.hot_locks.apply_effects(now, table, effects);
            if !timers.serving && timers.late_revisions.is_late_entry(&*self.clock, unix_ms) {
                timers.record_late(table);
            }
            timers.record_revision(now, table);
            timers.apply_lease_effects(now, table, effects);
            timers.record_hold_durations(now, table, effects);
            if timers.serving {
                effects.iter().for_each(warn_order_inversion);
            }
        }
        self.streams.send_events(effects);
        if self.policy_feed().record_effects(effects) {
            self.feed_changed.notify_one();
        }
        self.notify_watchers(table, effects);
        self.telemetry.record_applied(table, effects, |view| {
            self.timers().fill_durations(now, view)
        });
        let mut timers = self.timers();
        timers.last_apply_time = self.clock.now().since(timers.apply_started);
    }

    fn on_reloaded(&self, table: &Table) {
        let now = self.clock.now();
        let mut timers = self.timers();
        timers.expiry.reload(now, table);
        timers.revision_ages = RevisionAges::default();
        timers.hold_durations.clear();
        timers.hot_locks = HotLocks::default();
        timers.record_late(table);
        timers.record_revision(now, table);
        timers.reload_leases(now, table);
        drop(timers);
        self.policy_feed().record_reload();
        // This wakes all watchers: the change that they wait for may be part of the snapshot.
        *self.watchers() = Watchers::default();
    }
}

impl ReplicaTimers {
    /// Adds the durations that no sidecar has reported to the record of a claim's end.
    fn fill_durations(&self, now: Instant, view: &mut HistoryView) {
        let claim = view.record.claim;
        let ms = |time: Duration| u64::try_from(time.as_millis()).ok();
        if let HistoryEvent::Ended {
            waited_ms, held_ms, ..
        } = &mut view.record.event
            && held_ms.is_none()
            && let Some(held) = self.hold_durations.get(&view.revision)
        {
            *held_ms = ms(*held);
            if claim.is_durable() {
                *waited_ms = ms(self.waits.waited(now, claim));
            }
        }
    }

    /// The table has got changes that may be old. An earlier process may have applied some of them in time.
    fn record_late(&mut self, table: &Table) {
        let known = self.last_revision.max(self.restored_revision);
        self.late_revisions.insert(known, table.counters().revision);
    }

    fn record_revision(&mut self, now: Instant, table: &Table) {
        let counters = table.counters();
        self.revision_ages.record(now, counters.revision);
        self.applied_times.record(now, counters.revision);
        self.last_revision = counters.revision;
        self.clock_revision = counters.clock_revision;
        self.history.record_table(table);
        self.quota.record_table(table);
    }

    /// How long ago this node applied a history record; `None` if it does not know.
    fn record_age(&self, now: Instant, revision: Revision) -> Option<Duration> {
        self.applied_times.max_age(now, revision)?;
        // Nobody knows how long the machine was down.
        Some(self.applied_times.min_age(now, revision)).filter(|age| *age <= now.since_boot())
    }

    fn apply_lease_effects(&mut self, now: Instant, table: &Table, effects: &[Effect]) {
        let applied = &self.applied_times;
        self.leases.apply_effects(now, table, effects, applied);
        for effect in effects {
            if let Effect::StartDelayTimer { lock, .. } = effect {
                self.expiry.age_delay(now, table, lock, applied);
            }
        }
        self.waits.apply_effects(now, table, effects);
        if effects.contains(&Effect::ClosuresChanged) {
            self.time_closures(now, table);
        }
        if effects.contains(&Effect::ConsentsChanged) {
            self.time_consents(now, table);
        }
        if effects.contains(&Effect::SlotsChanged) {
            self.time_closing_slots(now, table);
        }
    }

    fn time_consents(&mut self, now: Instant, table: &Table) {
        let timers = table.pending_consents().map(|pending| {
            let within = Duration::from_millis(pending.rule.within_ms.into());
            let age = self.applied_times.min_age(now, pending.since);
            (pending.claim, now + within.saturating_sub(age))
        });
        self.consents = timers.collect();
    }

    fn due_consents(&mut self, now: Instant) -> Vec<Command> {
        let mut due = Vec::new();
        for (claim, at) in &mut self.consents {
            if *at <= now {
                *at = now + REVOKE_RETRY_INTERVAL;
                due.push(Command::EndConsent { claim: *claim });
            }
        }
        due
    }

    fn time_closures(&mut self, now: Instant, table: &Table) {
        let is_timed =
            |closure: &Closure| closure.reopens || closure.revokes && !closure.is_revoking;
        let timed = table.closures().filter(|(_, closure)| is_timed(closure));
        let timers = timed.map(|(prefix, closure)| {
            let grace = Duration::from_millis(closure.grace_ms.into());
            let age = self.applied_times.min_age(now, closure.since);
            let due = now + grace.saturating_sub(age);
            (prefix.clone(), (closure.since, due))
        });
        self.closures = timers.collect();
    }

    /// The commands for closures whose grace is over.
    fn due_closures(&mut self, now: Instant) -> Vec<Command> {
        let mut due = Vec::new();
        for (prefix, (since, at)) in &mut self.closures {
            if *at <= now {
                *at = now + REVOKE_RETRY_INTERVAL;
                due.push(Command::EndClosureGrace {
                    prefix: prefix.clone(),
                    since: *since,
                });
            }
        }
        due
    }

    fn time_closing_slots(&mut self, now: Instant, table: &Table) {
        let closing = table.placement().closing_slots();
        let timers = closing.filter_map(|(number, slot)| match &slot.state {
            SlotState::Closing {
                since,
                max_closed_ms,
                ..
            } => {
                let age = self.applied_times.min_age(now, *since);
                let time = Duration::from_millis((*max_closed_ms).into());
                Some((number, (*since, now + time.saturating_sub(age))))
            }
            SlotState::Open | SlotState::Away { .. } => None,
        });
        self.closing_slots = timers.collect();
    }

    /// The commands for slots that were closed for too long.
    fn due_slots(&mut self, now: Instant) -> Vec<Command> {
        let mut due = Vec::new();
        for (slot, (since, at)) in &mut self.closing_slots {
            if *at <= now {
                *at = now + SLOT_RETRY_INTERVAL;
                let (slot, since) = (*slot, *since);
                due.push(Command::Fleet(Box::new(FleetCommand::Reopen {
                    slot,
                    since,
                })));
            }
        }
        due
    }

    fn reload_leases(&mut self, now: Instant, table: &Table) {
        self.waits.reload(now, table, &self.applied_times);
        self.restart_timers(now, table);
    }

    fn restart_timers(&mut self, now: Instant, table: &Table) {
        self.leases.reload(now, table, &self.applied_times);
        self.expiry.age_delays(now, table, &self.applied_times);
        self.time_closures(now, table);
        self.time_consents(now, table);
        self.time_closing_slots(now, table);
    }

    /// Once a minute, the command that logs how much time has passed. Only leases need it.
    fn due_clock_step(&mut self, now: Instant) -> Option<Command> {
        let last = *self.last_clock_step.get_or_insert(now);
        if self.leases.is_empty() || now.since(last) < CLOCK_INTERVAL {
            return None;
        }
        self.last_clock_step = Some(now);
        let passed = self.applied_times.min_age(now, self.clock_revision);
        Some(Command::AdvanceClock {
            since: self.clock_revision,
            ms: millis_u32(passed),
        })
    }

    fn due_history_trims(&mut self, now: Instant) -> Vec<Command> {
        let ages = &self.applied_times;
        self.history
            .due_commands(now, |age| ages.newest_older_than(now, age))
    }

    fn record_hold_durations(&mut self, now: Instant, table: &Table, effects: &[Effect]) {
        for effect in effects {
            let Effect::UnmeasuredHold {
                revision,
                granted_at,
                held_before_ms,
            } = effect
            else {
                continue;
            };
            let held_before = Duration::from_millis(*held_before_ms);
            let held = self.revision_ages.min_age(now, *granted_at) + held_before;
            self.hold_durations.insert(*revision, held);
            if self.hold_durations.len() > table.history_limit() as usize {
                self.hold_durations.pop_first();
            }
        }
    }
}

/// Apps that take lock classes in contradicting orders can deadlock. Only the leader warns.
fn warn_order_inversion(effect: &Effect) {
    let Effect::OrderInverted(inversion) = effect else {
        return;
    };
    let sample = &inversion.sample;
    tracing::warn!(
        classes = ?inversion.classes,
        held = %sample.held,
        taken = %sample.taken,
        claim_id = %sample.claim_id,
        owner = %sample.owner,
        identity = %sample.identity,
        "lock order inversion: these lock classes are taken in contradicting orders"
    );
}

/// Waits for one change.
pub struct ChangeWatch {
    id: u64,
    subject: Watched,
    changed: oneshot::Receiver<()>,
    dispatcher: Arc<EffectDispatcher>,
}

impl ChangeWatch {
    /// Resolves when the subject has changed, or when the table was replaced by a snapshot.
    pub async fn changed(&mut self) {
        if (&mut self.changed).await.is_err() {
            tracing::debug!(subject = ?self.subject, "table replaced during a wait for a change");
        }
    }
}

impl Drop for ChangeWatch {
    fn drop(&mut self) {
        let mut watchers = self.dispatcher.watchers();
        let Some(list) = watchers.by_subject.get_mut(&self.subject) else {
            return;
        };
        let before = list.len();
        list.retain(|(id, _)| *id != self.id);
        let removed = before - list.len();
        if list.is_empty() {
            watchers.by_subject.remove(&self.subject);
        }
        watchers.count -= removed;
    }
}
