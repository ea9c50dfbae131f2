//! The metrics of a sidecar.

use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use super::class_metrics::{ClassMetrics, METRIC_CLASSES_DEFAULT};
use super::registry::{
    ClaimStateLabels, FloatGauge, IntegerGauge, OptionalGauge, Registry, TracedHistogram,
};
use super::wait_budgets::BudgetCounters;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse};

pub struct SidecarMetrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    redis_commands: Family<CommandLabels, Counter>,
    redis_refusals: Family<RefusalLabels, Counter>,
    decisions: Family<OutcomeLabels, Counter>,
    grants: Counter,
    claims_ended: Family<ClaimStateLabels, Counter>,
    wait: TracedHistogram,
    wait_budget_exceeded: BudgetCounters,
    hold: Histogram,
    classes: ClassMetrics,
    handover: TracedHistogram,
    recalls: Counter,
    jeopardy: Counter,
    undelivered_grants: Counter,
    deferred_waiters: Counter,
    core_answer: Histogram,
    certificate: OptionalGauge,
    scraped: ScrapedMetrics,
}

/// Metrics that are set for each scrape.
struct ScrapedMetrics {
    claims: Family<ClaimStateLabels, IntegerGauge>,
    mode: Family<ModeLabels, IntegerGauge>,
    local_grants: Counter,
    delegations: IntegerGauge,
    session_safe: FloatGauge,
    connected_nodes: IntegerGauge,
    tunnels: IntegerGauge,
    operations_sent: Counter,
    frames_sent: Counter,
    in_flight: IntegerGauge,
    memory_budget: IntegerGauge,
    memory_used: Family<UseLabels, IntegerGauge>,
    memory_refusals: Family<UseLabels, Counter>,
}

/// `use` is a keyword, so it cannot be the name of a field.
type UseLabels = [(&'static str, &'static str); 1];

/// The state of a sidecar at the time of a scrape.
#[derive(Debug, Clone, Copy, Default)]
pub struct SidecarStats {
    pub claims_granted: u64,
    pub claims_queued: u64,
    pub claims_standby: u64,
    pub local_grants: u64,
    pub delegations: u64,
    /// Time left until the safe deadline of the session.
    pub session_safe: Duration,
    pub connected_nodes: u64,
    pub tunnels: u64,
    pub operations_sent: u64,
    pub frames_sent: u64,
    /// Operations that the cluster has not answered yet.
    pub in_flight: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecisionOutcome {
    /// Granted, or queued if the app asked for that.
    Granted,
    Refused,
    /// No decision was possible, for example without a quorum.
    Failed,
    /// Decided more than 1 s after the end of the wait.
    Late,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    route: &'static str,
    method: &'static str,
    status: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CommandLabels {
    command: &'static str,
    outcome: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RefusalLabels {
    command: &'static str,
    reason: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabels {
    outcome: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ModeLabels {
    mode: &'static str,
}

/// These counters exist from the start: an alert would miss the first increase of a counter that is not there yet.
const OUTCOMES: [DecisionOutcome; 4] = [
    DecisionOutcome::Granted,
    DecisionOutcome::Refused,
    DecisionOutcome::Failed,
    DecisionOutcome::Late,
];
const END_STATES: [&str; 5] = ["released", "expired", "lost", "cancelled", "revoked"];

impl Default for SidecarMetrics {
    fn default() -> Self {
        Self::new(METRIC_CLASSES_DEFAULT)
    }
}

impl SidecarMetrics {
    /// Up to `class_limit` classes of locks get series of their own.
    pub fn new(class_limit: u8) -> Self {
        let mut registry = Registry::default();
        registry.register_process();
        let decisions: Family<OutcomeLabels, Counter> =
            registry.register("sidelock_decisions", Family::default());
        for outcome in OUTCOMES {
            drop(decisions.get_or_create(&outcome.labels()));
        }
        let claims_ended: Family<ClaimStateLabels, Counter> =
            registry.register("sidelock_claims_ended", Family::default());
        for state in END_STATES {
            drop(claims_ended.get_or_create(&ClaimStateLabels { state }));
        }
        Self {
            decisions,
            claims_ended,
            requests: registry.register("sidelock_http_requests", Family::default()),
            redis_commands: registry.register("sidelock_redis_commands", Family::default()),
            redis_refusals: registry.register("sidelock_redis_refusals", Family::default()),
            grants: registry.register("sidelock_grants", Counter::default()),
            wait: registry.traced_histogram("sidelock_wait_seconds"),
            wait_budget_exceeded: registry
                .register("sidelock_wait_budget_exceeded", BudgetCounters::default()),
            hold: registry.seconds_histogram("sidelock_hold_seconds"),
            classes: ClassMetrics::new(&mut registry, class_limit),
            handover: registry.traced_histogram("sidelock_hand_over_seconds"),
            recalls: registry.register("sidelock_recalls", Counter::default()),
            undelivered_grants: registry
                .register("sidelock_undelivered_grants", Counter::default()),
            deferred_waiters: registry.register("sidelock_deferred_waiters", Counter::default()),
            jeopardy: registry.register("sidelock_jeopardy", Counter::default()),
            core_answer: registry.seconds_histogram("sidelock_core_answer_seconds"),
            certificate: registry.optional_gauge("sidelock_certificate_valid_seconds"),
            scraped: ScrapedMetrics {
                claims: registry.register("sidelock_claims", Family::default()),
                mode: registry.register("sidelock_mode", Family::default()),
                local_grants: registry.register("sidelock_local_grants", Counter::default()),
                delegations: registry.register("sidelock_delegations", IntegerGauge::default()),
                session_safe: registry
                    .register("sidelock_session_safe_seconds", FloatGauge::default()),
                connected_nodes: registry
                    .register("sidelock_core_connected", IntegerGauge::default()),
                tunnels: registry.register("sidelock_core_tunnels", IntegerGauge::default()),
                operations_sent: registry
                    .register("sidelock_core_operations_sent", Counter::default()),
                frames_sent: registry.register("sidelock_core_frames_sent", Counter::default()),
                in_flight: registry.register(
                    "sidelock_core_operations_in_flight",
                    IntegerGauge::default(),
                ),
                memory_budget: registry
                    .register("sidelock_memory_budget_bytes", IntegerGauge::default()),
                memory_used: registry.register("sidelock_memory_used_bytes", Family::default()),
                memory_refusals: registry.register("sidelock_memory_refusals", Family::default()),
            },
            registry,
        }
    }

    /// Counts a response. Streams count when they start.
    pub fn record_request(&self, route: &'static str, method: &'static str, status: u16) {
        let labels = RequestLabels {
            route,
            method,
            status,
        };
        self.requests.get_or_create(&labels).inc();
    }

    /// Counts a command of a Redis client.
    pub fn record_redis_command(&self, command: &'static str, outcome: &'static str) {
        let labels = CommandLabels { command, outcome };
        self.redis_commands.get_or_create(&labels).inc();
    }

    /// Counts a use of the Redis port that Sidelock does not support.
    pub fn record_redis_refusal(&self, command: &'static str, reason: &'static str) {
        let labels = RefusalLabels { command, reason };
        self.redis_refusals.get_or_create(&labels).inc();
    }

    pub fn record_decision(&self, outcome: DecisionOutcome) {
        self.decisions.get_or_create(&outcome.labels()).inc();
    }

    /// Counts a claim that was granted in the response to its request.
    pub fn record_grant(&self) {
        self.grants.inc();
    }

    /// Records how long a claim had waited before its grant.
    pub fn record_wait(&self, waited: Duration, trace_id: &str) {
        self.wait.observe(waited, trace_id);
    }

    /// The counters for [`super::wait_budgets::WaitBudgets`].
    pub fn wait_budget_exceeded(&self) -> &BudgetCounters {
        &self.wait_budget_exceeded
    }

    /// Records how long a lock was free between two claims of this sidecar.
    pub fn record_handover(&self, took: Duration, trace_id: &str) {
        self.handover.observe(took, trace_id);
    }

    /// Counts a claim that has ended. `held` is `None` if it was never granted.
    pub fn record_end(&self, state: &'static str, held: Option<Duration>) {
        self.claims_ended
            .get_or_create(&ClaimStateLabels { state })
            .inc();
        if let Some(held) = held {
            self.hold.observe(held.as_secs_f64());
        }
    }

    pub fn classes(&self) -> &ClassMetrics {
        &self.classes
    }

    pub fn record_recall(&self) {
        self.recalls.inc();
    }

    /// Counts a session that passed its safe deadline.
    pub fn record_jeopardy(&self) {
        self.jeopardy.inc();
    }

    pub fn record_undelivered_grant(&self) {
        self.undelivered_grants.inc();
    }

    pub fn record_deferred_waiter(&self) {
        self.deferred_waiters.inc();
    }

    /// Sets the seconds until the certificate expires, if there is one.
    pub fn set_certificate_seconds(&self, left: Option<f64>) {
        self.certificate.set(left);
    }

    /// Records the time until the cluster first answered a claim.
    pub fn record_core_answer(&self, took: Duration) {
        self.core_answer.observe(took.as_secs_f64());
    }

    /// `modes` contains all modes. The current one is marked with `true`.
    pub fn set_stats(&self, stats: SidecarStats, modes: &[(&'static str, bool)]) {
        let scraped = &self.scraped;
        for (state, count) in [
            ("granted", stats.claims_granted),
            ("queued", stats.claims_queued),
            ("standby", stats.claims_standby),
        ] {
            let labels = ClaimStateLabels { state };
            scraped.claims.get_or_create(&labels).set(count);
        }
        for (mode, is_current) in modes {
            let gauge = scraped.mode.get_or_create(&ModeLabels { mode });
            gauge.set(u64::from(*is_current));
        }
        scraped.delegations.set(stats.delegations);
        scraped.session_safe.set(stats.session_safe.as_secs_f64());
        scraped.connected_nodes.set(stats.connected_nodes);
        scraped.tunnels.set(stats.tunnels);
        scraped.in_flight.set(stats.in_flight);
        for (counter, count) in [
            (&scraped.local_grants, stats.local_grants),
            (&scraped.operations_sent, stats.operations_sent),
            (&scraped.frames_sent, stats.frames_sent),
        ] {
            counter.inner().store(count, Ordering::Relaxed);
        }
    }

    pub fn set_memory(&self, budget: &MemoryBudget) {
        let scraped = &self.scraped;
        let limit = budget.limit().unwrap_or(0);
        scraped.memory_budget.set(limit as u64);
        for by in MemoryUse::ALL {
            let labels = [("use", by.as_str())];
            let used = budget.used(by) as u64;
            scraped.memory_used.get_or_create(&labels).set(used);
            let refusals = scraped.memory_refusals.get_or_create(&labels);
            let count = budget.refusals(by);
            refusals.inner().store(count, Ordering::Relaxed);
        }
    }

    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}

impl DecisionOutcome {
    fn labels(self) -> OutcomeLabels {
        let outcome = match self {
            Self::Granted => "granted",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Late => "late",
        };
        OutcomeLabels { outcome }
    }
}
