//! The metrics of a node.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use super::registry::{
    ClaimStateLabels, FloatGauge, IntegerGauge, OptionalGauge, Registry, TracedHistogram,
};
use crate::names::{METRICS, MetricKind, ReportedBy};

pub struct CoreMetrics {
    registry: Registry,
    /// Gauges without labels, by name. Each scrape sets them.
    gauges: BTreeMap<&'static str, PlainGauge>,
    claims: Family<ClaimStateLabels, IntegerGauge>,
    replica_lag: Family<NodeLabels, IntegerGauge>,
    sidecars: Family<VersionLabels, IntegerGauge>,
    setting_differences: Family<SettingLabels, IntegerGauge>,
    operations: Family<KindLabels, Counter>,
    refusals: Family<CodeLabels, Counter>,
    counters: BTreeMap<&'static str, Counter>,
    sync: Histogram,
    entry_commands: Histogram,
    edge_delay: Histogram,
    commit: TracedHistogram,
    wait: TracedHistogram,
    handover: TracedHistogram,
    certificate: OptionalGauge,
}

enum PlainGauge {
    Integer(IntegerGauge),
    /// For times and rates.
    Float(FloatGauge),
}

/// Events that have a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CountedEvent {
    /// The node follows another leader.
    Election,
    /// The leader granted a claim or a delegation.
    Grant,
    /// A grant reached no app.
    UndeliveredGrant,
    SessionExpired,
    Recall,
    Deadlock,
    /// A lock order contradicts an earlier one.
    OrderInversion,
    Snapshot,
    SnapshotFailure,
    /// A history record that the collector did not take in time.
    LostLogRecord,
    /// The same for a record of the audit trail.
    LostAuditRecord,
    /// Raft's thread got a connection of another node.
    RaftConnection,
    /// Another node has applied revisions earlier, so timers end sooner.
    TimerCorrection,
    /// Only an access rule for all identities and all locks allowed a claim.
    ClaimOutsideNamespace,
}

const EVENT_COUNTERS: [(CountedEvent, &str); 14] = [
    (CountedEvent::Election, "sidelock_elections"),
    (CountedEvent::Grant, "sidelock_core_grants"),
    (CountedEvent::SessionExpired, "sidelock_sessions_expired"),
    (
        CountedEvent::UndeliveredGrant,
        "sidelock_undelivered_grants",
    ),
    (CountedEvent::Recall, "sidelock_recalls"),
    (CountedEvent::Deadlock, "sidelock_deadlocks"),
    (
        CountedEvent::OrderInversion,
        "sidelock_lock_order_inversions",
    ),
    (CountedEvent::Snapshot, "sidelock_snapshots"),
    (CountedEvent::SnapshotFailure, "sidelock_snapshot_failures"),
    (CountedEvent::LostLogRecord, "sidelock_history_records_lost"),
    (CountedEvent::LostAuditRecord, "sidelock_audit_records_lost"),
    (CountedEvent::RaftConnection, "sidelock_raft_connections"),
    (CountedEvent::TimerCorrection, "sidelock_timer_corrections"),
    (
        CountedEvent::ClaimOutsideNamespace,
        "sidelock_claims_outside_namespace",
    ),
];

/// These counters exist from the start: an alert would miss the first increase of a counter that is not there yet.
const OPERATION_KINDS: [&str; 10] = [
    "acquire",
    "delegate",
    "return",
    "in-use",
    "refill",
    "rename",
    "release",
    "set-value",
    "close",
    "denied",
];
const REFUSAL_CODES: [&str; 8] = [
    "lock-held",
    "lock-delay",
    "deadlock",
    "semaphore-limit",
    "quota-exceeded",
    "table-full",
    "invalid-request",
    "forbidden",
];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct NodeLabels {
    node: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct VersionLabels {
    version: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SettingLabels {
    setting: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabels {
    kind: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CodeLabels {
    code: &'static str,
}

/// The state of a node at the time of a scrape.
#[derive(Debug, Clone, Default)]
pub struct CoreStats {
    /// Values of the gauges without labels, by name.
    pub gauges: Vec<(&'static str, f64)>,
    pub claims_granted: u64,
    pub claims_queued: u64,
    /// For each other node, the number of entries that it does not have yet. Only the leader knows.
    pub replica_lag: Vec<(u16, u64)>,
    /// For each version, the number of sidecars with a session. Only the leader knows.
    pub sidecars: Vec<(String, u64)>,
    /// For each setting that the nodes must agree on, the number of nodes with another value.
    pub setting_differences: Vec<(&'static str, u64)>,
    /// Seconds until the certificate expires, if there is one.
    pub certificate_seconds: Option<f64>,
}

impl Default for CoreMetrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        registry.register_process();
        let plain_gauges = METRICS.iter().filter(|metric| {
            metric.reported_by == ReportedBy::Core
                && metric.kind == MetricKind::Gauge
                && metric.labels.is_empty()
        });
        let gauges = plain_gauges.map(|metric| {
            let name = metric.name;
            let is_float = name.ends_with("_seconds") || name.ends_with("_ppm");
            let gauge = if is_float {
                PlainGauge::Float(registry.register(name, FloatGauge::default()))
            } else {
                PlainGauge::Integer(registry.register(name, IntegerGauge::default()))
            };
            (name, gauge)
        });
        let gauges: BTreeMap<_, _> = gauges.collect();
        let operations: Family<KindLabels, Counter> =
            registry.register("sidelock_operations", Family::default());
        for kind in OPERATION_KINDS {
            drop(operations.get_or_create(&KindLabels { kind }));
        }
        let refusals: Family<CodeLabels, Counter> =
            registry.register("sidelock_core_refusals", Family::default());
        for code in REFUSAL_CODES {
            drop(refusals.get_or_create(&CodeLabels { code }));
        }
        let event_names = EVENT_COUNTERS.iter().map(|(_, name)| *name);
        let counters = event_names
            .chain([
                "sidelock_log_syncs",
                "sidelock_stalls",
                "sidelock_leader_handovers",
                "sidelock_raft_lost_logs",
                "sidelock_tokens_refused",
            ])
            .map(|name| (name, registry.register(name, Counter::default())))
            .collect();
        Self {
            gauges,
            counters,
            claims: registry.register("sidelock_core_claims", Family::default()),
            replica_lag: registry.register("sidelock_raft_replica_lag_entries", Family::default()),
            sidecars: registry.register("sidelock_sidecars", Family::default()),
            setting_differences: registry
                .register("sidelock_setting_differences", Family::default()),
            operations,
            refusals,
            sync: registry.seconds_histogram("sidelock_log_sync_seconds"),
            entry_commands: registry.size_histogram("sidelock_entry_commands"),
            edge_delay: registry.seconds_histogram("sidelock_edge_delay_seconds"),
            commit: registry.traced_histogram("sidelock_commit_seconds"),
            wait: registry.traced_histogram("sidelock_wait_seconds"),
            handover: registry.traced_histogram("sidelock_hand_over_seconds"),
            certificate: registry.optional_gauge("sidelock_certificate_valid_seconds"),
            registry,
        }
    }
}

impl CoreMetrics {
    pub fn count_event(&self, event: CountedEvent) {
        let found = EVENT_COUNTERS.iter().find(|(counted, _)| *counted == event);
        if let Some(counter) = found.and_then(|(_, name)| self.counters.get(name)) {
            counter.inc();
        }
    }

    /// Sets the total number of stalls.
    pub fn set_stalls(&self, ticks: u64) {
        self.set_total("sidelock_stalls", ticks);
    }

    /// Sets how often this node has handed the leadership to a healthier one.
    pub fn set_handovers(&self, count: u64) {
        self.set_total("sidelock_leader_handovers", count);
    }

    /// Sets how often a follower has lacked entries that it had confirmed.
    pub fn set_lost_logs(&self, count: u64) {
        self.set_total("sidelock_raft_lost_logs", count);
    }

    pub fn set_refused_tokens(&self, count: u64) {
        self.set_total("sidelock_tokens_refused", count);
    }

    fn set_total(&self, name: &str, total: u64) {
        if let Some(counter) = self.counters.get(name) {
            counter
                .inner()
                .store(total, std::sync::atomic::Ordering::Relaxed);
        }
    }

    /// Counts a sync of the log to disk.
    pub fn record_sync(&self, took: Duration) {
        self.sync.observe(took.as_secs_f64());
        if let Some(counter) = self.counters.get("sidelock_log_syncs") {
            counter.inc();
        }
    }

    /// Records a log entry whose result is known. `trace_id` is empty if nothing in it was traced.
    pub fn record_commit(&self, commands: usize, took: Duration, trace_id: &str) {
        let commands = u32::try_from(commands).unwrap_or(u32::MAX);
        self.entry_commands.observe(f64::from(commands));
        self.commit.observe(took, trace_id);
    }

    /// Records how long a message or a handshake waited for the threads that serve sidecars.
    pub fn record_edge_delay(&self, delay: Duration) {
        self.edge_delay.observe(delay.as_secs_f64());
    }

    pub fn record_operation(&self, kind: &'static str) {
        self.operations.get_or_create(&KindLabels { kind }).inc();
    }

    pub fn record_refusal(&self, code: &'static str) {
        self.refusals.get_or_create(&CodeLabels { code }).inc();
    }

    /// Records how long a claim was in the wait queue before its grant.
    pub fn record_wait(&self, waited: Duration, trace_id: &str) {
        self.wait.observe(waited, trace_id);
    }

    /// Records how long a lock was free between two claims.
    pub fn record_handover(&self, took: Duration, trace_id: &str) {
        self.handover.observe(took, trace_id);
    }

    pub fn set_stats(&self, stats: &CoreStats) {
        for (name, value) in &stats.gauges {
            match self.gauges.get(name) {
                Some(PlainGauge::Integer(gauge)) => drop(gauge.set(to_integer(*value))),
                Some(PlainGauge::Float(gauge)) => drop(gauge.set(*value)),
                None => {}
            }
        }
        for (state, count) in [
            ("granted", stats.claims_granted),
            ("queued", stats.claims_queued),
        ] {
            self.claims
                .get_or_create(&ClaimStateLabels { state })
                .set(count);
        }
        self.certificate.set(stats.certificate_seconds);
        for &(setting, nodes) in &stats.setting_differences {
            let labels = SettingLabels { setting };
            self.setting_differences.get_or_create(&labels).set(nodes);
        }
        self.sidecars.clear();
        for (version, count) in stats.sidecars.iter().cloned() {
            let labels = VersionLabels { version };
            self.sidecars.get_or_create(&labels).set(count);
        }
        self.replica_lag.clear();
        for (node, lag) in &stats.replica_lag {
            let labels = NodeLabels { node: *node };
            self.replica_lag.get_or_create(&labels).set(*lag);
        }
    }

    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "counts and flags are neither negative nor beyond 2^53"
)]
fn to_integer(value: f64) -> u64 {
    value as u64
}
