//! The lock table as this node serves it: connects the Raft group with proposals, reads, timers and telemetry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use tokio::sync::watch;

use super::applied_times::AppliedTimesLog;
use super::deadlock_search::{DeadlockSearch, SEARCH_PAUSE};
use crate::entries::effect_dispatcher::EffectDispatcher;
use crate::entries::proposer::Proposer;
use crate::raft::group::RaftGroup;
use crate::reads::table_reader::TableReader;
use crate::reports::history_export::HistoryExport;
use crate::reports::leader_telemetry::LeaderTelemetry;
use sidelock_leader::Role;
use sidelock_leader::history_retention::HistoryRetention;
use sidelock_platform::clock::SharedClock;
use sidelock_platform::delay_gauge::DelayGauge;
use sidelock_table::id::Revision;
use sidelock_telemetry::metrics::core_metrics::{CoreMetrics, CountedEvent};
use sidelock_timers::expiry_timers::TICK_INTERVAL;

/// The table that this node serves; `None` while the node belongs to no cluster.
pub type CurrentTable = watch::Receiver<Option<ReplicatedTable>>;

/// Clones share the table.
#[derive(Clone)]
pub struct ReplicatedTable(Arc<ReplicatedTableInner>);

struct ReplicatedTableInner {
    breaks_allowed: bool,
    group: RaftGroup,
    dispatcher: Arc<EffectDispatcher>,
    proposer: Proposer,
    reader: TableReader,
    telemetry: LeaderTelemetry,
    edge_delay: OnceLock<DelayGauge>,
    /// As of the last tick.
    is_overloaded: AtomicBool,
}

impl ReplicatedTable {
    /// Becomes the listener of the group's table. The caller spawns the futures: they propose entries, confirm reads, run
    /// the timers, search for deadlocks, and export the history. With `breaks_allowed`, sidecars may break locks, as in `sidelock dev`. With
    /// `applied_times`, the leases of durable claims go on while no process runs.
    pub fn start(
        group: RaftGroup,
        clock: SharedClock,
        breaks_allowed: bool,
        metrics: Arc<CoreMetrics>,
        applied_times: Option<AppliedTimesLog>,
    ) -> (Self, [BoxFuture<'static, ()>; 5]) {
        let (export, send_history) = HistoryExport::from_environment(&metrics);
        let telemetry = LeaderTelemetry::new(metrics, export, clock.clone());
        let dispatcher = Arc::new(EffectDispatcher::new(telemetry.clone()));
        let applied_times = applied_times.map(|mut log| {
            let restored = std::mem::take(&mut log.restored);
            dispatcher.leader().times_mut().restore(&restored);
            log
        });
        group.applied_table().set_listener(dispatcher.clone());
        let proposer = Proposer::new(dispatcher.clone());
        let (reader, confirm_reads) =
            TableReader::new(group.clone(), dispatcher.clone(), clock.clone());
        let table = Self(Arc::new(ReplicatedTableInner {
            breaks_allowed,
            group: group.clone(),
            dispatcher,
            proposer: proposer.clone(),
            reader,
            telemetry,
            edge_delay: OnceLock::new(),
            is_overloaded: AtomicBool::new(false),
        }));
        let (timers, deadlocks) = (table.clone(), table.clone());
        let tasks: [BoxFuture<'static, ()>; 5] = [
            Box::pin(proposer.run(group)),
            Box::pin(confirm_reads),
            Box::pin(async move {
                tokio::join!(
                    timers.run_timers(clock),
                    timers.0.dispatcher.announce_policy_changes(),
                    timers.save_applied_times(applied_times)
                );
            }),
            Box::pin(async move { deadlocks.search_deadlocks().await }),
            send_history,
        ];
        (table, tasks)
    }

    /// Sets how much history the cluster keeps while this node leads.
    pub fn set_history_retention(&self, retention: HistoryRetention) {
        self.0.dispatcher.leader().set_history_retention(retention);
    }

    /// Sets the quota that the table has while this node leads.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.0.dispatcher.leader().set_quota(bytes);
    }

    /// While this gauge shows long delays, sessions and leases get more time. Only the first call counts.
    pub fn watch_edge_delay(&self, gauge: DelayGauge) {
        self.0.edge_delay.get_or_init(|| gauge);
    }

    pub fn group(&self) -> &RaftGroup {
        &self.0.group
    }

    pub fn proposer(&self) -> &Proposer {
        &self.0.proposer
    }

    pub fn reader(&self) -> &TableReader {
        &self.0.reader
    }

    pub(crate) fn telemetry(&self) -> &LeaderTelemetry {
        &self.0.telemetry
    }

    pub(crate) fn dispatcher(&self) -> &Arc<EffectDispatcher> {
        &self.0.dispatcher
    }

    /// How often this process stalled, so that the timers gave sessions more time.
    pub fn stall_count(&self) -> u64 {
        self.0.dispatcher.leader().grace_period().stall_count()
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.0.is_overloaded.load(Ordering::Relaxed)
    }

    /// Whether sidecars may break locks through this node, as in `sidelock dev`.
    pub(crate) fn allows_breaks(&self) -> bool {
        self.0.breaks_allowed
    }

    /// Searches for deadlocks in small steps while this node leads.
    async fn search_deadlocks(&self) {
        let leadership = self.0.group.leadership();
        let mut search = DeadlockSearch::default();
        loop {
            tokio::time::sleep(if search.is_running() {
                SEARCH_PAUSE
            } else {
                TICK_INTERVAL
            })
            .await;
            if !leadership.borrow().serving {
                search = DeadlockSearch::default();
                continue;
            }
            let found = search.step(self.0.group.applied_table());
            if !found.is_empty() {
                tracing::debug!(deadlocks = found.len(), "background search found deadlocks");
                self.0.proposer.with_proposals(|it| it.set_deadlocks(found));
            }
        }
    }

    /// Proposes what the timers report as due. The sleep only triggers the check; the clock decides what is due.
    async fn run_timers(&self, clock: SharedClock) {
        let leadership = self.0.group.leadership();
        let mut known_leader = None;
        loop {
            tokio::time::sleep(TICK_INTERVAL).await;
            let (role, leader) = {
                let now = leadership.borrow();
                let leader = now.leader.as_ref().map(|(id, _)| (now.term, *id));
                (now.role(), leader)
            };
            if leader.is_some() && leader != known_leader {
                known_leader = leader;
                let metrics = self.0.telemetry.metrics();
                metrics.count_event(CountedEvent::Election);
            }
            self.tick(&clock, role);
        }
    }

    fn tick(&self, clock: &SharedClock, role: Role) {
        let (mut leader, now) = (self.0.dispatcher.leader(), clock.now());
        if let Some(delay) = self.0.edge_delay.get().and_then(DelayGauge::take) {
            self.0.telemetry.metrics().record_edge_delay(delay);
            leader.record_edge_delay(now, delay);
        }
        let is_overloaded = leader.grace_period().is_overloaded(now);
        self.0.is_overloaded.store(is_overloaded, Ordering::Relaxed);
        let events = self
            .proposer()
            .with_proposals(|it| leader.tick(now, role, it));
        drop(leader);
        for event in &events {
            self.0.dispatcher.streams().send_event(event);
        }
    }

    /// Runs beside the timers, which must not wait for the disk.
    async fn save_applied_times(&self, mut log: Option<AppliedTimesLog>) {
        let reader = self.reader();
        while let Some(open) = log {
            tokio::time::sleep(TICK_INTERVAL).await;
            let (last, is_outdated) =
                reader.times(|times, now| (times.last_change(now), times.take_has_merged()));
            let all = || reader.times(|times, now| times.ages_after(now, Revision(0)));
            let saved = open.save(last, is_outdated, all).await;
            log = saved.inspect_err(|error| {
                tracing::warn!(%error, "cannot save when entries were applied: after a restart, leases start anew");
            }).ok();
        }
    }
}
