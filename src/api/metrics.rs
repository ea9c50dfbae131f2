//! Metrics of a sidecar: counts requests, and updates the gauges before each scrape.

use axum::http::{Method, StatusCode};

use sidelock_sidecar::service::{Sidecar, SidecarMode};
use sidelock_telemetry::metrics::registry::Registry;
use sidelock_telemetry::metrics::sidecar_metrics::{SidecarMetrics, SidecarStats};

/// Counts a request when its response begins.
pub(super) fn count_request(
    metrics: &SidecarMetrics,
    route: &'static str,
    method: &Method,
    status: StatusCode,
) {
    metrics.record_request(route, method_label(method), status.as_u16());
}

/// Updates the gauges and returns all metrics.
pub fn collect_metrics(sidecar: &dyn Sidecar) -> &Registry {
    let status = sidecar.status();
    let sessions = status.mode.sessions.iter();
    let connected = status.cores.iter().filter(|node| node.connected);
    let (tunnels, direct): (Vec<_>, Vec<_>) = connected.partition(|node| node.through.is_some());
    let stats = SidecarStats {
        claims_granted: status.granted,
        claims_queued: status.queued - status.standbys,
        claims_standby: status.standbys,
        local_grants: status.granted_locally,
        delegations: status.delegations,
        session_safe: sessions
            .map(|session| session.resting_ttl.unwrap_or(session.safe_for))
            .min()
            .unwrap_or_default(),
        connected_nodes: direct.len() as u64,
        tunnels: tunnels.len() as u64,
        operations_sent: status.operations_sent,
        frames_sent: status.frames_sent,
        in_flight: status.operations_in_flight,
    };
    let current = status.mode.status.mode;
    let modes = [
        SidecarMode::Normal,
        SidecarMode::Jeopardy,
        SidecarMode::ReadOnly,
    ];
    let modes = modes.map(|mode| (mode.as_str(), mode == current));
    let metrics = sidecar.metrics();
    metrics.set_stats(stats, &modes);
    metrics.set_memory(sidecar.memory_budget());
    metrics.registry()
}

/// Clients can invent methods, but each label value costs memory.
fn method_label(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "PUT" => "PUT",
        "POST" => "POST",
        "DELETE" => "DELETE",
        "OPTIONS" => "OPTIONS",
        "PATCH" => "PATCH",
        _ => "other",
    }
}
