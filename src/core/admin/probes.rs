//! Routes for probes and scrapers.

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::get;
use utoipa::OpenApi;

use super::cluster_status::READY_LAG_MAX;
use super::context::{AdminContext, AdminState};
use super::problem::unavailable;
use crate::raft::history::ROLLBACK_ADVICE;
use crate::raft::status::LogProgress;
use sidelock_http::json::{HealthBody, OK, json_response};
use sidelock_http::metrics::metrics_response;
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_views::problem::{Problem, ProblemCode};

pub(super) fn routes() -> Vec<Route<AdminContext>> {
    vec![
        ("/livez", ResponseFormat::Any, get(livez)),
        ("/readyz", ResponseFormat::Any, get(readyz)),
        ("/metrics", ResponseFormat::Any, get(scrape)),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(livez, readyz, scrape))]
pub(super) struct Operations;

/// Check whether the process is alive
///
/// The status is 200 as long as the process answers.
#[utoipa::path(
    get, path = "/livez", operation_id = "getLiveness", tag = "node",
    responses((status = 200, description = "The process is alive", body = HealthBody)),
)]
async fn livez() -> Response {
    json_response(OK, &HealthBody::of("live"))
}

/// Check whether the node is ready
///
/// A node is ready if its disk does not hang, and if it knows a leader, is not far behind it, and has a valid certificate, the cluster's access rules, and keys for tokens.
#[utoipa::path(
    get, path = "/readyz", operation_id = "getReadiness", tag = "node",
    responses(
        (status = 200, description = "The node is ready", body = HealthBody),
        (status = 503, description = "not-ready"),
    ),
)]
async fn readyz(State(admin): AdminState) -> Result<Response, Problem> {
    let settings = admin.local_node.settings();
    if let Some(obstacle) = admin.refusal().or_else(|| settings.admission_obstacle()) {
        return Err(unavailable(ProblemCode::NotReady, obstacle));
    }
    // Before the other obstacles, which a hung disk can cause.
    let disk = admin.local_node.storage().check_not_hung();
    disk.map_err(|hung| unavailable(ProblemCode::NotReady, hung))?;
    match find_obstacle(&admin) {
        None => Ok(json_response(OK, &HealthBody::of("ready"))),
        Some(obstacle) => {
            let reason = admin.local_node.inactive_reason();
            let reason = reason.unwrap_or_else(|| obstacle.to_owned());
            Err(unavailable(ProblemCode::NotReady, reason))
        }
    }
}

/// Why the node is not ready; `None` if it is.
fn find_obstacle(admin: &AdminContext) -> Option<&'static str> {
    if admin.metrics_collector.has_failed_disk() {
        return Some("this node has stopped because a write to its disk failed");
    }
    let Some(group) = admin.local_node.group() else {
        return Some("this node belongs to no cluster yet");
    };
    if group.has_diverged() {
        return Some(ROLLBACK_ADVICE);
    }
    if group.leadership().borrow().leader.is_none() {
        return Some("no leader is known");
    }
    // Checked last: only a message of the leader shows how many entries are committed.
    let lag = LogProgress::of(&group).apply_lag();
    (lag > READY_LAG_MAX).then_some("this node is far behind the leader")
}

/// Show metrics for Prometheus
///
/// `docs/reference/telemetry.md` lists the metrics.
#[utoipa::path(
    get, path = "/metrics", operation_id = "getMetrics", tag = "node",
    responses((status = 200, description = "The metrics in the format that `Accept` prefers: OpenMetrics, or Prometheus's text format 0.0.4",
        content((String = "application/openmetrics-text"), (String = "text/plain")))),
)]
async fn scrape(State(admin): AdminState, headers: HeaderMap) -> Response {
    admin.metrics_collector.sample_disk().await;
    let text = admin.metrics_collector.collect().encode_text();
    metrics_response(&headers, text)
}
