//! Distributes the effects of each applied entry: to the pure leader, to the sidecars' streams, and to readers that wait for a
//! change. It runs under the table's lock, so everything here is quick.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::policy_feed::PolicyFeed;
use super::stream_outbox::SessionStreams;
use super::watchers::Watchers;
use crate::reports::leader_telemetry::LeaderTelemetry;
use crate::reports::observed_waits::AppliedEntry;
use crate::storage::state_machine::ApplyListener;
use sidelock_leader::Leader;
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::effect::Effect;

pub struct EffectDispatcher {
    leader: Mutex<Leader>,
    telemetry: LeaderTelemetry,
    streams: SessionStreams,
    policy_feed: Mutex<PolicyFeed>,
    feed_changed: Notify,
    watchers: Watchers,
    last_apply: Mutex<ApplyTime>,
}

#[derive(Default)]
struct ApplyTime {
    start: Instant,
    /// Of the last entry that is finished.
    took: Duration,
}

impl EffectDispatcher {
    /// The table reports its state when this becomes its listener.
    pub fn new(telemetry: LeaderTelemetry) -> Self {
        Self {
            leader: Mutex::default(),
            telemetry,
            streams: SessionStreams::default(),
            policy_feed: Mutex::default(),
            feed_changed: Notify::new(),
            watchers: Watchers::default(),
            last_apply: Mutex::default(),
        }
    }

    /// Never held across an await. Locked after the table and before the proposals.
    pub fn leader(&self) -> MutexGuard<'_, Leader> {
        self.leader.lock()
    }

    pub fn watchers(&self) -> &Watchers {
        &self.watchers
    }

    pub fn telemetry(&self) -> &LeaderTelemetry {
        &self.telemetry
    }

    pub fn streams(&self) -> &SessionStreams {
        &self.streams
    }

    /// Locked after the table, and only with it.
    pub fn policy_feed(&self) -> MutexGuard<'_, PolicyFeed> {
        self.policy_feed.lock()
    }

    /// Wakes the streams after each change of the feed. Never ends.
    pub async fn announce_policy_changes(&self) {
        loop {
            self.feed_changed.notified().await;
            self.streams.announce_feed().await;
        }
    }

    /// How long it took to apply the last entry and to distribute its effects.
    pub fn last_apply_time(&self) -> Duration {
        self.last_apply.lock().took
    }
}

impl ApplyListener for EffectDispatcher {
    fn before_apply(&self) {
        self.last_apply.lock().start = self.telemetry.now();
    }

    fn on_applied(&self, table: &Table, unix_ms: u64, effects: &[Effect]) {
        let now = self.telemetry.now();
        // Leaders of earlier releases log the time 0.
        let age_ms = (unix_ms > 0).then(|| self.telemetry.unix_ms().abs_diff(unix_ms));
        let mut leader = self.leader();
        leader.on_applied(now, table, effects, age_ms.map(Duration::from_millis));
        if leader.role().serving_term.is_some() {
            effects.iter().for_each(warn_order_inversion);
        }
        let entry = AppliedEntry {
            now,
            unix_ms,
            table,
            times: leader.times(),
        };
        let reports = self.telemetry.record_applied(entry, effects);
        drop(leader);
        self.streams.send_events(&reports, effects);
        if self.policy_feed().record_effects(effects) {
            self.feed_changed.notify_one();
        }
        self.watchers.on_applied(table, effects);
        let (end, mut last) = (self.telemetry.now(), self.last_apply.lock());
        last.took = end.since(last.start);
    }

    fn on_reloaded(&self, table: &Table) {
        self.leader().on_reloaded(self.telemetry.now(), table);
        self.policy_feed().record_reload();
        self.watchers.on_reloaded();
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
