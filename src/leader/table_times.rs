//! When the changes of the table happened, as far as this node knows. The table itself knows no time.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::late_revisions::LateRevisions;
use sidelock_platform::clock::Instant;
use sidelock_table::duration::{millis, millis_u32};
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Revision};
use sidelock_table::state::history_tier::LONG_MS;
use sidelock_table::state::lock_table::{HistoryEvent, Table};
use sidelock_table::state::record_details::RecordTime;
use sidelock_table::views::locks::HistoryView;
use sidelock_timers::revision_ages::{AgeSamples, RevisionAges};
use sidelock_timers::wait_times::WaitTimes;

#[derive(Default)]
pub struct TableTimes {
    since_load: RevisionAges,
    applied: RevisionAges,
    /// The last revision of the ages that were merged and are not saved yet.
    merged_until: Option<Revision>,
    late_revisions: LateRevisions,
    /// The last revision in the ages of an earlier process.
    restored_revision: Revision,
    last_revision: Revision,
    waits: WaitTimes,
    /// How long claims held their locks at least. Only for claims whose sidecar did not report it, by the revision of their
    /// history record. Short and long holds are apart, because history keeps the long ones for longer.
    hold_durations: [BTreeMap<Revision, Duration>; 2],
}

impl TableTimes {
    /// When this process applied which revision, since it last loaded the table.
    pub fn since_load(&self) -> &RevisionAges {
        &self.since_load
    }

    /// When this node, its earlier processes or its peers applied which revision. These ages survive snapshots, so they are
    /// only least ages.
    pub fn applied(&self) -> &RevisionAges {
        &self.applied
    }

    /// The most that can be left of a time that began with a revision, in milliseconds.
    pub fn time_left(&self, now: Instant, whole_ms: u32, since: Revision) -> u32 {
        whole_ms.saturating_sub(millis_u32(self.applied.min_age(now, since)))
    }

    pub(crate) fn waited_ms(&self, now: Instant, claim: ClaimRef) -> u64 {
        millis(self.waits.waited(now, claim))
    }

    pub(crate) fn on_applied(&mut self, now: Instant, table: &Table, effects: &[Effect]) {
        self.last_revision = table.counters().revision;
        self.since_load.record(now, self.last_revision);
        self.applied.record(now, self.last_revision);
        self.waits.apply_effects(now, table, effects);
        for effect in effects {
            if let Effect::UnmeasuredHold {
                revision,
                granted_at,
                held_before_ms,
            } = effect
            {
                let held_before = Duration::from_millis(*held_before_ms);
                let held = self.since_load.min_age(now, *granted_at) + held_before;
                self.hold_durations[usize::from(millis(held) >= LONG_MS)].insert(*revision, held);
                let [short, long] = &mut self.hold_durations;
                if short.len() + long.len() > table.history_limit() as usize {
                    std::cmp::max_by_key(short, long, |it| it.len()).pop_first();
                }
            }
        }
    }

    pub(crate) fn on_reloaded(&mut self, now: Instant, table: &Table) {
        self.since_load = RevisionAges::default();
        self.hold_durations = Default::default();
        self.record_late(table);
        self.on_applied(now, table, &[]);
        self.waits.reload(now, table, &self.applied);
    }

    /// A follower calls this before [`Self::on_applied`].
    pub(crate) fn check_delay(&mut self, now: Instant, table: &Table, entry_age: Option<Duration>) {
        if self.late_revisions.is_late_entry(now, entry_age) {
            self.record_late(table);
        }
    }

    /// The table has got changes that may be old. An earlier process may have applied some of them in time.
    fn record_late(&mut self, table: &Table) {
        let known = self.last_revision.max(self.restored_revision);
        self.late_revisions.insert(known, table.counters().revision);
    }

    /// The last revision that this node has applied while it caught up.
    pub fn last_late_revision(&self) -> Revision {
        self.late_revisions.last()
    }

    /// The table contains everything that was acknowledged before this moment.
    pub fn complete_until(&self) -> Option<Instant> {
        self.late_revisions.confirmed_at()
    }

    pub fn record_complete(&mut self, until: Instant) {
        self.late_revisions.record_confirmed(until);
    }

    /// Continues with the ages of an earlier process. Call it before the table is loaded.
    pub fn restore(&mut self, samples: &AgeSamples) {
        self.applied.merge(samples);
        self.restored_revision = samples.last_revision();
    }

    /// Takes over the ages of another node. If they are greater, this returns true, and the caller restarts the timers.
    pub fn merge(&mut self, samples: &AgeSamples) -> bool {
        let has_changed = self.applied.merge(samples);
        if has_changed {
            self.merged_until = self.merged_until.max(Some(samples.last_revision()));
        }
        has_changed
    }

    /// True once after [`Self::merge`] has changed something, when this node has applied those revisions.
    pub fn take_has_merged(&mut self) -> bool {
        let applied = self.last_revision;
        self.merged_until.take_if(|it| *it <= applied).is_some()
    }

    /// The last change of the table, and how long ago it was applied.
    pub fn last_change(&self, now: Instant) -> AgeSamples {
        let revision = self.last_revision;
        let ages = vec![(revision, self.applied.min_age(now, revision))];
        AgeSamples { at: now, ages }
    }

    /// A selection of the changes after a revision that this node has applied.
    pub fn ages_after(&self, now: Instant, after: Revision) -> AgeSamples {
        let mut samples = self.applied.samples_after(now, after);
        samples.ages.retain(|(it, _)| *it <= self.last_revision);
        samples
    }

    /// A selection of the changes since the boot, oldest first.
    pub fn changes_since_boot(&self, now: Instant) -> Vec<(Revision, Instant)> {
        let joined_at = self.late_revisions.joined_at();
        let ages = self.ages_after(now, Revision(0)).ages.into_iter();
        ages.filter(|(revision, _)| *revision >= joined_at)
            .filter_map(|(revision, age)| Some((revision, moment_before(now, age)?)))
            .collect()
    }

    /// Fills in what only this node knows of a history record: its time, if the log lacks it, and its durations.
    pub fn fill_record(
        &self,
        now: Instant,
        view: &mut HistoryView,
        unix_ms: impl Fn(Instant) -> u64,
    ) {
        if self.late_revisions.contains(view.revision) {
            return;
        }
        if view.record.details.time == RecordTime::Unlogged {
            let is_sampled = self.applied.max_age(now, view.revision).is_some();
            let at = moment_before(now, self.applied.min_age(now, view.revision));
            view.unix_ms = at.filter(|_| is_sampled).map(unix_ms);
        }
        self.fill_durations(now, view);
    }

    /// Adds the durations that no sidecar has reported to the record of a claim's end.
    pub fn fill_durations(&self, now: Instant, view: &mut HistoryView) {
        let claim = view.record.claim;
        if let HistoryEvent::Ended {
            waited_ms, held_ms, ..
        } = &mut view.record.event
            && held_ms.is_none()
            && let Some(held) = self
                .hold_durations
                .iter()
                .find_map(|it| it.get(&view.revision))
        {
            *held_ms = Some(millis(*held));
            if claim.is_durable() {
                *waited_ms = Some(self.waited_ms(now, claim));
            }
        }
    }
}

/// `None` before the boot, because nobody knows how long the machine was down.
fn moment_before(now: Instant, age: Duration) -> Option<Instant> {
    now.since_boot().checked_sub(age).map(Instant::from_boot)
}
