//! The list of all metrics, and of the attributes of spans and log records, with their meaning. `docs/reference/telemetry.md` is generated from it.
//!
//! Lock names and claim ids are never labels, because there are too many of them.

/// A metric, with the same name in Prometheus and over OTLP.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// Without the suffix `_total` that Prometheus adds to counters.
    pub name: &'static str,
    pub reported_by: ReportedBy,
    pub kind: MetricKind,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportedBy {
    Sidecar,
    Core,
    /// Sidecars and nodes. The injector reports some of these, too.
    Both,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    Counter,
    Gauge,
    Histogram,
    /// Each bucket has the trace id of one observation.
    HistogramWithExemplars,
}

const fn metric(
    reported_by: ReportedBy,
    name: &'static str,
    kind: MetricKind,
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    Metric {
        name,
        reported_by,
        kind,
        labels,
        help,
    }
}

use MetricKind::{Counter, Gauge, Histogram, HistogramWithExemplars as Traced};
use ReportedBy::{Both, Core, Sidecar};

#[rustfmt::skip]
pub const METRICS: &[Metric] = &[
    metric(Both, "sidelock_build_info", Gauge, &["version"], "Always 1; the label is the version of Sidelock"),
    metric(Both, "sidelock_panics", Counter, &[], "Panics in any task; each is a bug in Sidelock and has an error line in the log"),
    metric(Both, "sidelock_log_lines_dropped", Counter, &[], "Log lines that were lost because stderr was full or closed"),
    metric(Both, "sidelock_export_failures", Counter, &[], "Exports of traces, metrics or log records that did not reach the collector, or that it refused"),
    metric(Sidecar, "sidelock_http_requests", Counter, &["route", "method", "status"], "Requests that the local API answered"),
    metric(Sidecar, "sidelock_redis_commands", Counter, &["command", "outcome"], "Commands of Redis clients, by what they returned: ok, null or error"),
    metric(Sidecar, "sidelock_redis_refusals", Counter, &["command", "reason"], "Redis commands that the sidecar refused. The reason is `unsupported`, `overwrite`, `value_too_large`, `ttl_too_long`, `invalid_name`, `own_value`, `wrong_mode` or `probe`; a probe is harmless"),
    metric(Sidecar, "sidelock_decisions", Counter, &["outcome"], "Claims by outcome: granted, refused, failed (no decision was possible) or late (decided more than 1 s after the wait ended)"),
    metric(Sidecar, "sidelock_grants", Counter, &[], "Claims that were granted in the response to their request. Excludes claims with the field `queue` that were granted later"),
    metric(Sidecar, "sidelock_local_grants", Counter, &[], "Claims that the sidecar granted under a delegation, without calling the cluster"),
    metric(Sidecar, "sidelock_claims", Gauge, &["state"], "Claims of this sidecar, by state: granted, queued, or standby (waits in an election)"),
    metric(Sidecar, "sidelock_claims_ended", Counter, &["state"], "Claims that have ended: released, expired, lost, cancelled, revoked. A hold that its app releases after its safe deadline counts as lost"),
    metric(Both, "sidelock_wait_seconds", Traced, &[], "Time that a claim spent in the queue before its grant; only for claims that had to wait"),
    metric(Sidecar, "sidelock_wait_budget_exceeded", Counter, &["policy"], "Waits that exceeded the `wait_budget_ms` of a policy, whether or not the claim was granted; the label is the prefix of the policy"),
    metric(Sidecar, "sidelock_hold_seconds", Histogram, &[], "Time from the grant of a claim to its end"),
    metric(Sidecar, "sidelock_class_wait_seconds", Histogram, &["class"], "Time that a claim waited before its grant, by class of locks; only for claims that had to wait, and not for standbys of an election"),
    metric(Sidecar, "sidelock_class_hold_seconds", Histogram, &["class"], "Time from the grant of a claim to its end, by class of locks"),
    metric(Sidecar, "sidelock_class_timeouts", Counter, &["class"], "Claims that left the queue because their `wait_ms` had passed"),
    metric(Sidecar, "sidelock_class_refused_tries", Counter, &["class"], "Claims that found their lock taken and did not wait, such as a failed `SET NX`"),
    metric(Sidecar, "sidelock_class_losses", Counter, &["class"], "Holds that expired, were revoked, or were lost for their app. The expiry of a durable claim counts only if the app then renews or releases the claim"),
    metric(Both, "sidelock_hand_over_seconds", Traced, &[], "Time for which a lock was free although claims waited for it"),
    metric(Sidecar, "sidelock_deferred_waiters", Counter, &[], "Claims that waited at the sidecar instead of joining the queue of an overloaded lock"),
    metric(Both, "sidelock_undelivered_grants", Counter, &[], "Grants that reached nobody, because the app had given up. A sidecar counts only the grants that it made itself, under a delegation"),
    metric(Both, "sidelock_recalls", Counter, &[], "Delegations that the cluster recalled"),
    metric(Sidecar, "sidelock_delegations", Gauge, &[], "Delegations of this sidecar"),
    metric(Sidecar, "sidelock_jeopardy", Counter, &[], "Times that the session passed its safe deadline without a confirmed renewal"),
    metric(Sidecar, "sidelock_mode", Gauge, &["mode"], "1 for the current mode, 0 for the others: normal, jeopardy, read-only"),
    metric(Sidecar, "sidelock_session_safe_seconds", Gauge, &[], "Time left until the safe deadline of the session. It is the full session TTL while the sidecar has no claims and does not renew"),
    metric(Sidecar, "sidelock_core_connected", Gauge, &[], "Nodes to which this sidecar has a stream"),
    metric(Sidecar, "sidelock_core_tunnels", Gauge, &[], "Leaders that this sidecar reaches only through another node"),
    metric(Sidecar, "sidelock_core_operations_sent", Counter, &[], "Operations sent to the cluster, including repeated ones"),
    metric(Sidecar, "sidelock_core_frames_sent", Counter, &[], "Frames sent to nodes; a frame can contain several operations"),
    metric(Sidecar, "sidelock_core_operations_in_flight", Gauge, &[], "Operations that the cluster has not answered yet"),
    metric(Sidecar, "sidelock_core_answer_seconds", Histogram, &[], "Time from sending a claim to the cluster until the first response"),
    metric(Sidecar, "sidelock_memory_budget_bytes", Gauge, &[], "The memory budget; 0 if there is none"),
    metric(Sidecar, "sidelock_memory_used_bytes", Gauge, &["use"], "Estimated memory, by what it is used for: `claims`, `connections`, `requests`, `redis` or `caches`"),
    metric(Sidecar, "sidelock_memory_refusals", Counter, &["use"], "Claims, connections and requests that were refused because the memory budget had no room"),
    metric(Core, "sidelock_core_formed", Gauge, &[], "1 if this node belongs to a cluster, else 0"),
    metric(Core, "sidelock_upgrade_unfinalized", Gauge, &[], "1 if this node supports a newer table version than its cluster uses, until `sidelock cluster finalize`; else 0"),
    metric(Core, "sidelock_raft_term", Gauge, &[], "Current Raft term"),
    metric(Core, "sidelock_raft_leader_known", Gauge, &[], "1 if this node knows the leader, else 0"),
    metric(Core, "sidelock_raft_serving", Gauge, &[], "1 if this node is the leader and serves sidecars, else 0"),
    metric(Core, "sidelock_raft_last_index", Gauge, &[], "Index of the last log entry"),
    metric(Core, "sidelock_raft_committed_index", Gauge, &[], "Index of the last log entry that this node knows to be committed"),
    metric(Core, "sidelock_raft_applied_index", Gauge, &[], "Index of the last log entry that this node has applied"),
    metric(Core, "sidelock_raft_snapshot_index", Gauge, &[], "Index of the last log entry in the newest snapshot"),
    metric(Core, "sidelock_raft_purged_index", Gauge, &[], "Index of the last entry that was removed from the log"),
    metric(Core, "sidelock_raft_log_bytes", Gauge, &[], "Size of the entries in the log, before compression"),
    metric(Core, "sidelock_raft_lag_entries", Gauge, &[], "Committed log entries that this node has not applied yet"),
    metric(Core, "sidelock_raft_replica_lag_entries", Gauge, &["node"], "Log entries that another node does not have yet; only on the leader"),
    metric(Core, "sidelock_raft_voters", Gauge, &[], "Voters in the cluster"),
    metric(Core, "sidelock_raft_learners", Gauge, &[], "Learners in the cluster"),
    metric(Core, "sidelock_setting_differences", Gauge, &["setting"], "Number of reachable nodes that differ from this node in the given setting. Covers only the settings that must be the same on all nodes"),
    metric(Core, "sidelock_may_lead", Gauge, &[], "1 if this node's settings let it become the leader, else 0"),
    metric(Core, "sidelock_tunnels_carried", Gauge, &[], "Sidecar connections that this node relays to another node"),
    metric(Core, "sidelock_elections", Counter, &[], "Times that this node followed a new leader"),
    metric(Core, "sidelock_leader_handovers", Counter, &[], "Times that this node gave up the leadership because its disk or network was clearly slower than another node's"),
    metric(Core, "sidelock_raft_lost_logs", Counter, &[], "Times that this node, as the leader, found that a follower had lost acknowledged entries, for example by starting from an old disk image"),
    metric(Core, "sidelock_log_syncs", Counter, &[], "Syncs of the log to disk"),
    metric(Core, "sidelock_log_sync_seconds", Histogram, &[], "Duration of a sync of the log to disk"),
    metric(Core, "sidelock_entry_commands", Histogram, &[], "Commands in one log entry"),
    metric(Core, "sidelock_commit_seconds", Traced, &[], "Time from the proposal of a log entry to its result; only on the leader"),
    metric(Core, "sidelock_operations", Counter, &["kind"], "Operations that sidecars sent and the cluster applied; only on the leader"),
    metric(Core, "sidelock_core_grants", Counter, &[], "Granted claims and delegations; only on the leader"),
    metric(Core, "sidelock_core_refusals", Counter, &["code"], "Refused claims; only on the leader"),
    metric(Core, "sidelock_locks", Gauge, &[], "Locks in the lock table: held, waited for, or kept because of their fencing tokens"),
    metric(Core, "sidelock_core_claims", Gauge, &["state"], "Claims in the lock table, by state: granted or queued"),
    metric(Core, "sidelock_core_delegations", Gauge, &[], "Delegations in the lock table"),
    metric(Core, "sidelock_table_quota_bytes", Gauge, &[], "The current memory quota for live claims; 0 if there is none"),
    metric(Core, "sidelock_table_claim_bytes", Gauge, &[], "Estimated memory of live claims"),
    metric(Core, "sidelock_table_largest_identity_bytes", Gauge, &[], "The most memory that any one identity uses for its live claims, as an estimate"),
    metric(Core, "sidelock_table_history_bytes", Gauge, &[], "Estimated memory of the history"),
    metric(Core, "sidelock_table_ended_id_bytes", Gauge, &[], "Estimated memory of the ids of ended durable claims"),
    metric(Core, "sidelock_sessions", Gauge, &[], "Sessions of sidecars"),
    metric(Core, "sidelock_sidecars", Gauge, &["version"], "Connected sidecars with a session, by their version. Those that report none count as `before-0.5.0`, and all but the 16 most common versions as `other`; only on the leader"),
    metric(Core, "sidelock_sessions_expired", Counter, &[], "Sessions that ended because their sidecar did not renew them; only on the leader"),
    metric(Core, "sidelock_recall_oldest_seconds", Gauge, &[], "Age of the oldest recall without an answer, 0 if there is none; only on the leader"),
    metric(Core, "sidelock_deadlocks", Counter, &[], "Deadlocks found and resolved; only on the leader"),
    metric(Core, "sidelock_lock_order_inversions", Counter, &[], "Lock orders that contradict an earlier one; only on the leader"),
    metric(Core, "sidelock_snapshots", Counter, &[], "Snapshots created"),
    metric(Core, "sidelock_snapshot_failures", Counter, &[], "Snapshots that could not be created"),
    metric(Core, "sidelock_history_records_lost", Counter, &[], "History records that were not exported as log records, because the collector did not accept them in time"),
    metric(Core, "sidelock_audit_records_lost", Counter, &[], "Records of the audit trail that were not exported as log records, because the collector did not accept them in time"),
    metric(Core, "sidelock_storage_failed", Gauge, &[], "1 if a write or a sync has failed, else 0; the node then accepts no more writes"),
    metric(Core, "sidelock_disk_pending_seconds", Gauge, &[], "Age of the oldest unfinished write or sync in the data directory, or 0 if there is none; it grows while the disk hangs"),
    metric(Core, "sidelock_disk_free_bytes", Gauge, &[], "Free space in the file system of the data directory"),
    metric(Core, "sidelock_disk_size_bytes", Gauge, &[], "Size of the file system of the data directory"),
    metric(Core, "sidelock_backup_last_success_seconds", Gauge, &[], "Unix time of the last complete and confirmed backup that this node has written; 0 if there was none"),
    metric(Core, "sidelock_drill_last_success_seconds", Gauge, &[], "Unix time of the last successful `sidelock drill` that used a backup written by this node; 0 if there was none"),
    metric(Core, "sidelock_rules_load_failed", Gauge, &[], "1 while the file with the access rules is invalid or unreadable, else 0; the node keeps its previous rules"),
    metric(Core, "sidelock_claims_outside_namespace", Counter, &[], "Requests in which a sidecar claimed a lock outside its Kubernetes namespace. Counts a request only if the catch-all access rule (all identities, all locks) was the only rule to allow it"),
    metric(Core, "sidelock_token_keys_age_seconds", Gauge, &[], "Time since the keys that verify the sidecars' authentication tokens were fetched from the issuer. If this node has no keys, the time since the node started. 0 without OIDC discovery"),
    metric(Core, "sidelock_tokens_refused", Counter, &[], "Times that this node could not verify a sidecar's authentication token, because of the token's signing key, issuer, audience or format"),
    metric(Both, "sidelock_certificate_valid_seconds", Gauge, &[], "Time until the certificate expires, or until one of its issuers' certificates does, if that is sooner; only with TLS"),
    metric(Core, "sidelock_memory_limit_bytes", Gauge, &[], "The present memory limit of the node's cgroup; 0 if there is none"),
    metric(Core, "sidelock_memory_anonymous_bytes", Gauge, &[], "Resident memory of the node that the kernel cannot reclaim"),
    metric(Core, "sidelock_timer_corrections", Counter, &[], "Times that this node, after catching up, corrected its leases and other timers to the earlier start times that another node reported"),
    metric(Core, "sidelock_stalls", Counter, &[], "Stalls of this node. A stall is a late timer tick, or a period in which sidelock_edge_delay_seconds exceeded 0.25 s. For a while after a stall, the node lets no session expire"),
    metric(Core, "sidelock_edge_delay_seconds", Histogram, &[], "Time that a message or a TLS handshake waits for the threads that serve sidecars; sampled 4 to 20 times a second"),
    metric(Core, "sidelock_raft_connections", Counter, &[], "Connections from other nodes that were accepted on the thread reserved for Raft. Connections that come from older releases or through proxies use the threads that serve sidecars instead"),
    metric(Core, "sidelock_clock_rate_error_ppm", Gauge, &[], "Difference in rate between the clock for leases and the raw hardware clock, over the last minute"),
];

/// Finds a metric in the list.
///
/// # Panics
/// If the metric is not listed, because it would be missing from the documentation.
pub fn metric_named(name: &str) -> &'static Metric {
    let found = METRICS.iter().find(|metric| metric.name == name);
    found.unwrap_or_else(|| panic!("{name} is not listed in names.rs"))
}

/// A span attribute. OpenTelemetry has no conventions for distributed locks; these names follow its general rules.
#[derive(Debug, Clone, Copy)]
pub struct Attribute {
    pub name: &'static str,
    /// string, int, double or boolean.
    pub kind: &'static str,
    /// The spans that have it, and `log records` or `audit records` if these have it.
    pub spans: &'static str,
    pub help: &'static str,
}

macro_rules! attributes {
    ($($constant:ident = $name:literal, $kind:literal, $spans:literal, $help:literal;)+) => {
        $(#[doc = $help] pub const $constant: &str = $name;)+

        /// All attributes that Sidelock sets.
        pub const ATTRIBUTES: &[Attribute] = &[
            $(Attribute { name: $name, kind: $kind, spans: $spans, help: $help },)+
        ];
    };
}

attributes! {
    LOCK_NAME = "lock.name", "string", "lock.acquire, lock.long_wait, lock.hold, lock.wait, log records", "Name of the lock; the first one if the claim has several";
    LOCK_COUNT = "lock.count", "int", "lock.acquire, log records", "Number of locks in the claim";
    LOCK_MODE = "lock.mode", "string", "lock.acquire, lock.hold, log records", "exclusive, shared or semaphore";
    LOCK_CLAIM_ID = "lock.claim.id", "string", "lock.acquire, lock.long_wait, lock.hold, lock.wait, log records", "Id of the claim";
    LOCK_OWNER = "lock.owner", "string", "lock.acquire, lock.long_wait, log records", "Owner, if the claim names one";
    LOCK_OUTCOME = "lock.outcome", "string", "lock.acquire, lock.long_wait, lock.wait", "One of: `granted`, `queued`, the error code that the app received, or the reason why the wait ended";
    LOCK_TOKEN = "lock.token", "int", "lock.acquire, lock.hold, log records", "Fencing token of the first lock";
    LOCK_CACHED = "lock.cached", "boolean", "lock.acquire", "Whether the sidecar granted the claim under a delegation, without calling the cluster";
    LOCK_CONTENDED = "lock.contended", "boolean", "lock.acquire", "Whether another claim was in the way";
    LOCK_WAIT_DURATION = "lock.wait.duration", "double", "lock.acquire, lock.long_wait, lock.wait, log records", "Seconds from the request to the decision";
    LOCK_WAIT_OMITTED = "lock.wait.omitted", "int", "lock.long_wait", "Number of waits of similar length that got no span because of the rate limit, counted since the previous such span";
    LOCK_QUEUE_POSITION = "lock.queue.position", "int", "lock.acquire, lock.long_wait, lock.wait", "Number of claims ahead in the queue when the claim was queued";
    LOCK_QUEUE_WAITERS = "lock.queue.waiters", "int", "lock.acquire", "Number of waiting claims, if this one was refused";
    LOCK_HOLDER_CLAIM_ID = "lock.holder.claim.id", "string", "lock.acquire, lock.long_wait, lock.wait", "Id of the blocking claim: the longest hold of the service that held the lock for most of the wait. Without a wait, a present holder. If the blocking claim is sampled, this span links to that claim's `lock.hold` span";
    LOCK_HOLDER_DURATION = "lock.holder.duration", "double", "lock.acquire, lock.long_wait, lock.wait", "Seconds of the wait for which the blocking claim held the lock";
    LOCK_HOLDER_IDENTITY = "lock.holder.identity", "string", "lock.acquire, lock.long_wait, lock.wait", "Identity of the blocking claim's sidecar";
    LOCK_HOLDER_OWNER = "lock.holder.owner", "string", "lock.acquire, lock.long_wait, lock.wait", "Owner of the blocking claim";
    LOCK_HOLDER_SERVICE = "lock.holder.service", "string", "lock.acquire, lock.long_wait, lock.wait", "Service that made the blocking claim, or else its program";
    LOCK_HOLDER_CALL_SITE = "lock.holder.call_site", "string", "lock.acquire, lock.long_wait, lock.wait", "Call site of the blocking claim";
    LOCK_RECALL = "lock.recall", "boolean", "lock.hold", "Whether the lock was recalled while the claim held it; the span links to the `lock.wait` span of the waiting claim";
    LOCK_HOLD_DURATION = "lock.hold.duration", "double", "lock.hold, log records", "Seconds from the grant to the end";
    LOCK_END_STATE = "lock.end.state", "string", "lock.hold", "released, expired, lost, cancelled or revoked";
    LOCK_END_REASON = "lock.end.reason", "string", "lock.hold, log records", "Why the claim ended. A span omits this attribute if the app released the claim";
    LOCK_EVENT = "lock.event", "string", "log records", "What happened: queued, granted, ended, left (the claim ended while it waited), deadlocked or break-asked (an operator asked to break the lock)";
    LOCK_REVISION = "lock.revision", "int", "log records", "Revision of the history record";
    LOCK_NAMES = "lock.names", "string[]", "log records", "Names of all locks, if the claim has several";
    LOCK_IDENTITY = "lock.identity", "string", "log records", "Identity of the sidecar of the claim";
    LOCK_NOTE = "lock.note", "string", "log records", "If an operator broke the lock, who did so and why. Can also be a remark about a delegation";
    LOCK_SESSION = "lock.session", "int", "lock.operation", "Id of the sidecar's session";
    LOCK_OPERATION = "lock.operation", "string", "lock.operation", "Kind of the operation, such as acquire, delegate, release or return";
    LOCK_ENTRY_COMMANDS = "lock.entry.commands", "int", "raft.entry", "Number of commands in the log entry";
    LOCK_ENTRY_INDEX = "lock.entry.index", "int", "lock.apply", "Index of the log entry";
    AUDIT_SEQUENCE = "lock.audit.sequence", "int", "audit records", "Sequence number of the record; each process starts at 1";
    AUDIT_CALLER = "lock.audit.caller", "string", "audit records", "Verified identity of the caller";
    AUDIT_ADDRESS = "lock.audit.address", "string", "audit records", "IP address and port from which the request came";
    AUDIT_VIA = "lock.audit.via", "string", "audit records", "The sidecar or node that passed the request on";
    AUDIT_ACTION = "lock.audit.action", "string", "audit records", "Method and route, or a change such as `policy deleted`";
    AUDIT_OBJECT = "lock.audit.object", "string", "audit records", "The lock, claim, prefix, slot or verb that the action is about";
    AUDIT_QUERY = "lock.audit.query", "string", "audit records", "Query string of the request";
    AUDIT_BODY = "lock.audit.body", "string", "audit records", "Start of the JSON body of the request";
    AUDIT_BEFORE = "lock.audit.before", "string", "audit records", "The policy or closure before a change, as JSON";
    AUDIT_AFTER = "lock.audit.after", "string", "audit records", "The policy or closure after a change, as JSON";
    AUDIT_LOCKS = "lock.audit.locks", "string", "audit records", "The locks of the claim that a vote is about, as a JSON array";
    AUDIT_CLAIMANT = "lock.audit.claimant", "string", "audit records", "The identity that requested that claim";
    AUDIT_RESULT = "lock.audit.result", "string", "audit records", "succeeded, denied, failed, redirected or unknown";
    AUDIT_DETAIL = "lock.audit.detail", "string", "audit records", "Why the action has not succeeded";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_follow_the_rules() {
        let names: BTreeSet<&str> = METRICS.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), METRICS.len());
        for metric in METRICS {
            let lower = |c: char| c.is_ascii_lowercase() || c == '_';
            assert!(metric.name.starts_with("sidelock_") && metric.name.chars().all(lower));
            assert!(
                !metric.name.ends_with("_total"),
                "{} is added by the encoder",
                metric.name
            );
            assert!(
                !metric
                    .labels
                    .iter()
                    .any(|label| ["lock", "name", "claim_id"].contains(label))
            );
            assert!(
                !metric.help.ends_with('.'),
                "{}: the encoder adds it",
                metric.name
            );
        }
        let names: BTreeSet<&str> = ATTRIBUTES.iter().map(|attribute| attribute.name).collect();
        assert_eq!(names.len(), ATTRIBUTES.len());
        assert!(names.iter().all(|name| name.starts_with("lock.")));
    }
}
