//! Updates the metrics that are read only when they are scraped: those of the Raft group, the table, the disk and the clocks.

use std::sync::Arc;

use parking_lot::Mutex;

use super::clock_rate::ClockRate;
use super::disk_gauges::DiskGauges;
use crate::auth::access::AccessControl;
use crate::entries::sidecar_version::count_by_label;
use crate::raft::group::RaftGroup;
use crate::raft::status::{LogProgress, MemberStatus};
use crate::replica::replicated_table::{CurrentTable, ReplicatedTable};
use crate::settings::known::KnownSettings;
use crate::storage::data_dir::Storage;
use crate::tunnels::registry::TunnelRegistry;
use sidelock_platform::clock::{BootClock, Clock, RawClock};
use sidelock_platform::memory_limit::LimitFiles;
use sidelock_platform::os::{OperatingSystem as _, Os};
use sidelock_table::version;
use sidelock_telemetry::metrics::core_metrics::{CoreMetrics, CoreStats};
use sidelock_telemetry::metrics::registry::Registry;
use sidelock_tls::credentials::Credentials;

/// Clones update the same metrics.
#[derive(Clone)]
pub struct MetricsCollector {
    metrics: Arc<CoreMetrics>,
    storage: Storage,
    disk_gauges: DiskGauges,
    table: CurrentTable,
    settings: KnownSettings,
    access: AccessControl,
    memory_limit: LimitFiles,
    tunnels: TunnelRegistry,
    clock_rate: Arc<Mutex<ClockRate>>,
}

impl MetricsCollector {
    pub fn new(
        metrics: &Arc<CoreMetrics>,
        storage: &Storage,
        table: &CurrentTable,
        settings: KnownSettings,
        access: AccessControl,
        tunnels: TunnelRegistry,
    ) -> Self {
        Self {
            metrics: Arc::clone(metrics),
            storage: storage.clone(),
            disk_gauges: DiskGauges::new(storage.dir()),
            table: table.clone(),
            settings,
            access,
            memory_limit: LimitFiles::of_this_process(),
            tunnels,
            clock_rate: Arc::default(),
        }
    }

    /// Whether a write or an fsync has failed.
    pub fn has_failed_disk(&self) -> bool {
        self.storage.watch_failure().borrow().is_some()
    }

    /// Reads the gauges that come from the file system. Returns soon even if the disk hangs.
    pub async fn sample_disk(&self) {
        self.disk_gauges.refresh().await;
    }

    /// Returns all metrics with their current values, and those of the last [`Self::sample_disk`].
    pub fn collect(&self) -> &Registry {
        let table = self.table.borrow().clone();
        let mut stats = CoreStats::default();
        let flag = |yes: bool| f64::from(u8::from(yes));
        let mut set = |name, value| stats.gauges.push((name, value));
        set("sidelock_core_formed", flag(table.is_some()));
        set("sidelock_storage_failed", flag(self.has_failed_disk()));
        set(
            "sidelock_may_lead",
            flag(self.settings.obstacle().is_none()),
        );
        set(
            "sidelock_rules_load_failed",
            flag(self.settings.rules_error().is_some()),
        );
        set("sidelock_tunnels_carried", self.tunnels.open_count().into());
        let keys_age = self.settings.issuer_keys().map(|keys| keys.age());
        set(
            "sidelock_token_keys_age_seconds",
            keys_age.unwrap_or_default().as_secs_f64(),
        );
        self.sample_clocks();
        let rate = self.clock_rate.lock();
        set("sidelock_clock_rate_error_ppm", rate.error_ppm());
        drop(rate);
        let pending = self.storage.disk_delay().pending;
        set("sidelock_disk_pending_seconds", pending.as_secs_f64());
        let bytes = |bytes: Option<u64>| to_gauge(bytes.unwrap_or(0));
        set(
            "sidelock_memory_limit_bytes",
            bytes(self.memory_limit.read()),
        );
        set(
            "sidelock_memory_anonymous_bytes",
            bytes(Os::anonymous_bytes()),
        );
        stats.gauges.extend(self.disk_gauges.values());
        if let Some(table) = table {
            let progress = LogProgress::of(table.group());
            collect_group(table.group(), progress, &mut stats);
            collect_table(&table, &mut stats);
            stats.sidecars = count_by_label(table.dispatcher().streams().sidecar_versions());
            collect_replica_lag(table.group(), progress.last_index, &mut stats);
            self.metrics.set_stalls(table.stall_count());
            self.metrics.set_handovers(table.group().handover_count());
            self.metrics
                .set_lost_logs(table.group().traffic().lost_log_count());
        } else {
            // A removed node must not keep its last values.
            let names = [
                "sidelock_raft_leader_known",
                "sidelock_raft_serving",
                "sidelock_raft_voters",
                "sidelock_upgrade_unfinalized",
            ];
            stats.gauges.extend(names.map(|name| (name, 0.0)));
        }
        self.metrics
            .set_refused_tokens(self.access.refused_token_count());
        let credentials = self.access.credentials.as_ref();
        stats.certificate_seconds = credentials.and_then(Credentials::certificate_seconds_left);
        stats.setting_differences = self.settings.difference_counts();
        self.metrics.set_stats(&stats);
        self.metrics.registry()
    }

    /// Reads both clocks. Call it every few seconds.
    pub fn sample_clocks(&self) {
        let mut rate = self.clock_rate.lock();
        rate.record(BootClock.now(), RawClock.now());
    }
}

fn collect_group(group: &RaftGroup, progress: LogProgress, stats: &mut CoreStats) {
    let leadership = group.leadership().borrow().clone();
    stats.gauges.extend([
        ("sidelock_raft_term", to_gauge(progress.term)),
        (
            "sidelock_raft_leader_known",
            f64::from(u8::from(leadership.leader.is_some())),
        ),
        (
            "sidelock_raft_serving",
            f64::from(u8::from(leadership.serving)),
        ),
        ("sidelock_raft_last_index", to_gauge(progress.last_index)),
        (
            "sidelock_raft_committed_index",
            to_gauge(progress.committed),
        ),
        ("sidelock_raft_applied_index", to_gauge(progress.applied)),
        ("sidelock_raft_snapshot_index", to_gauge(progress.snapshot)),
        ("sidelock_raft_purged_index", to_gauge(progress.purged)),
        ("sidelock_raft_lag_entries", to_gauge(progress.apply_lag())),
        (
            "sidelock_raft_voters",
            to_gauge(group.raft().voter_ids().count() as u64),
        ),
        (
            "sidelock_raft_learners",
            to_gauge(group.raft().learner_ids().count() as u64),
        ),
    ]);
}

fn collect_table(table: &ReplicatedTable, stats: &mut CoreStats) {
    let telemetry = table.telemetry();
    let (sizes, usage, oldest, table_version) = table.group().applied_table().read(|table, _| {
        (
            table.sizes(),
            table.usage(1),
            telemetry.oldest_recall_age(table),
            table.counters().table_version,
        )
    });
    let largest = usage.identities.first().map_or(0, |(_, own)| own.bytes);
    let bytes = [
        ("sidelock_table_quota_bytes", usage.quota_bytes.unwrap_or(0)),
        ("sidelock_table_claim_bytes", usage.claim_bytes),
        ("sidelock_table_largest_identity_bytes", largest),
        ("sidelock_table_history_bytes", usage.history_bytes),
        ("sidelock_table_ended_id_bytes", usage.ended_id_bytes),
        (
            "sidelock_raft_log_bytes",
            table.group().log_sizes().bytes_after(0),
        ),
    ];
    stats
        .gauges
        .extend(bytes.map(|(name, bytes)| (name, to_gauge(bytes))));
    stats.claims_queued = sizes.waiting as u64;
    stats.claims_granted = (sizes.claims - sizes.waiting) as u64;
    stats.gauges.extend([
        (
            "sidelock_upgrade_unfinalized",
            f64::from(table_version < version::NEWEST),
        ),
        ("sidelock_locks", to_gauge(sizes.locks as u64)),
        (
            "sidelock_core_delegations",
            to_gauge(sizes.delegations as u64),
        ),
        ("sidelock_sessions", to_gauge(sizes.sessions as u64)),
        ("sidelock_recall_oldest_seconds", oldest.as_secs_f64()),
    ]);
}

/// Only the leader knows how many entries the other nodes have.
fn collect_replica_lag(group: &RaftGroup, last_index: u64, stats: &mut CoreStats) {
    let members = MemberStatus::list(group).into_iter();
    let others = members.filter(|node| node.raft_id != group.raft_id());
    let lags = others.filter_map(|node| {
        let lag = last_index.saturating_sub(node.match_index?);
        Some((node.member.node_id, lag))
    });
    stats.replica_lag = lags.collect();
}

#[expect(clippy::cast_precision_loss, reason = "indexes stay below 2^53")]
fn to_gauge(number: u64) -> f64 {
    number as f64
}
