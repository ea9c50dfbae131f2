//! The lock table as this node serves it: connects the Raft group with proposals, reads, timers and telemetry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use tokio::sync::watch;

use super::applied_times::AppliedTimesLog;
use super::calls::CallHandler;
use super::deadlock_search::{DeadlockSearch, SEARCH_PAUSE};
use super::effect_dispatcher::EffectDispatcher;
use super::expiry_timers::TICK_INTERVAL;
use super::history_export::HistoryExport;
use super::history_retention::HistoryRetention;
use super::leader_telemetry::LeaderTelemetry;
use super::proposer::{Proposer, RENEWAL_DELAY_MAX, RequestOrigin};
use super::table_reader::TableReader;
use crate::raft::group::RaftGroup;
use sidelock_platform::clock::SharedClock;
use sidelock_platform::delay_gauge::DelayGauge;
use sidelock_table::id::Revision;
use sidelock_telemetry::core_metrics::{CoreMetrics, CountedEvent};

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
        let dispatcher = Arc::new(EffectDispatcher::new(clock.clone(), telemetry.clone()));
        let applied_times = applied_times.map(|mut log| {
            dispatcher.restore_applied_ages(&std::mem::take(&mut log.restored));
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
                    timers.flush_renewals(),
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
        self.0.dispatcher.set_history_retention(retention);
    }

    /// Sets the quota that the table has while this node leads.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.0.dispatcher.set_quota(bytes);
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

    pub(super) fn dispatcher(&self) -> &Arc<EffectDispatcher> {
        &self.0.dispatcher
    }

    /// A selection of the table's revisions, oldest first, with the Unix times in milliseconds at which this node applied
    /// them.
    pub fn applied_unix_times(&self) -> Vec<(Revision, u64)> {
        self.0.dispatcher.applied_unix_times()
    }

    /// How often this process stalled, so that the timers gave sessions more time.
    pub fn stall_count(&self) -> u64 {
        self.0.dispatcher.stall_count()
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.0.is_overloaded.load(Ordering::Relaxed)
    }

    pub(super) fn call_handler(&self, origin: RequestOrigin) -> CallHandler {
        CallHandler {
            origin,
            reader: self.0.reader.clone(),
            proposer: self.0.proposer.clone(),
            breaks_allowed: self.0.breaks_allowed,
        }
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
                self.0.proposer.enqueue_deadlocks(found);
            }
        }
    }

    /// Proposes what the timers report as due. The sleep only triggers the check; the clock decides what is due.
    async fn run_timers(&self, clock: SharedClock) {
        let leadership = self.0.group.leadership();
        let mut known_leader = None;
        loop {
            tokio::time::sleep(TICK_INTERVAL).await;
            let (serving_term, leader) = {
                let now = leadership.borrow();
                let leader = now.leader.as_ref().map(|(id, _)| (now.term, *id));
                (now.serving.then_some(now.term), leader)
            };
            if leader.is_some() && leader != known_leader {
                known_leader = leader;
                let metrics = self.0.telemetry.metrics();
                metrics.count_event(CountedEvent::Election);
            }
            if let Some(delay) = self.0.edge_delay.get().and_then(DelayGauge::take) {
                self.0.telemetry.metrics().record_edge_delay(delay);
                self.0.dispatcher.record_edge_delay(delay);
            }
            let is_overloaded = self.0.dispatcher.is_overloaded();
            self.0.is_overloaded.store(is_overloaded, Ordering::Relaxed);
            let due = self.0.dispatcher.tick(clock.now(), serving_term);
            if !due.is_empty() || self.0.dispatcher.has_due_timers() {
                tracing::debug!(commands = due.len(), "timers expired");
                self.0.proposer.enqueue(due);
            }
            self.0.proposer.flush_lease_renewals();
        }
    }

    async fn flush_renewals(&self) {
        loop {
            tokio::time::sleep(RENEWAL_DELAY_MAX).await;
            self.0.proposer.flush_renewals();
        }
    }

    /// Runs beside the timers, which must not wait for the disk.
    async fn save_applied_times(&self, mut log: Option<AppliedTimesLog>) {
        let dispatcher = &self.0.dispatcher;
        while let Some(open) = log {
            tokio::time::sleep(TICK_INTERVAL).await;
            let (last, is_outdated) = (dispatcher.last_change(), dispatcher.take_has_merged_ages());
            let all = || dispatcher.applied_ages(Revision(0));
            let saved = open.save(last, is_outdated, all).await;
            log = saved.inspect_err(|error| {
                tracing::warn!(%error, "cannot save when entries were applied: after a restart, leases start anew");
            }).ok();
        }
    }
}
