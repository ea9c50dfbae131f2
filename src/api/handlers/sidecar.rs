//! The operations about the sidecar itself: index, mode, status, probes, metrics and shutdown.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::response::Response;
use tokio::time::{sleep, timeout};

use crate::context::AppState;
use crate::metrics;
use crate::requests::action_bodies::parse_empty;
use crate::requests::query::QueryParams;
use crate::responses::sidecar::{DrainBody, ModeBody, StatusBody};
use sidelock_http::json::{ACCEPTED, HealthBody, OK, json_response};
use sidelock_http::metrics::metrics_response;
use sidelock_http::request::body::read_optional_body;
use sidelock_sidecar::service::Sidecar;
use sidelock_sidecar::service::{ModeReason, Unavailable};
use sidelock_ui as ui;
use sidelock_views::problem::Problem;

/// Half of the time that a Kubernetes probe has by default.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
const CONFIRM_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Show the index of the API
///
/// The response has the version and the most important paths. Browsers are redirected to `/ui`.
#[utoipa::path(
    get, path = "/", operation_id = "getIndex", tag = "sidecar",
    responses(
        (status = 200, description = "The version and the most important paths", body = serde_json::Value),
        (status = 307, description = "Redirect to `/ui`, if `Accept` contains text/html"),
    ),
)]
pub(crate) async fn get_index(request: Request) -> Response {
    let paths = [
        ("claims", "/v1/claims"),
        ("locks", "/v1/locks"),
        ("mode", "/v1/mode"),
        ("status", "/v1/status"),
        ("openapi", "/openapi.json"),
        ("docs", "/docs"),
        ("ui", "/ui"),
    ];
    ui::index(request.headers(), "sidelock sidecar", &paths)
}

/// Show the mode of the sidecar
///
/// The mode decides which requests the sidecar can serve. Every response has it in the header `Sidelock-Mode`. This
/// operation also returns the reason, and for how long the sidecar has been in this mode.
#[utoipa::path(
    get, path = "/v1/mode", operation_id = "getMode", tag = "sidecar",
    responses((status = 200, description = "The mode", body = ModeBody)),
)]
pub(crate) async fn get_mode(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    QueryParams::parse(request.uri(), &[])?;
    confirm_sessions(&*state.sidecar).await;
    let body = ModeBody::from(&state.sidecar.mode_view());
    Ok(json_response(OK, &body))
}

/// A resting sidecar has not heard of the quorum for long. This renews its sessions, and waits a moment for the replies.
async fn confirm_sessions(sidecar: &dyn Sidecar) {
    let sessions = || sidecar.mode_view().sessions.into_iter();
    let was_resting = sessions().any(|session| session.resting_ttl.is_some());
    sidecar.end_rest();
    let confirmed = async {
        while was_resting && sessions().any(|session| session.safe_for.is_zero()) {
            sleep(CONFIRM_POLL_INTERVAL).await;
        }
    };
    // After the timeout, the mode reports that the sidecar waits for the cluster.
    timeout(CONFIRM_TIMEOUT, confirmed).await.ok();
}

/// Show the status of the sidecar
///
/// The status has the mode, the number of claims and pending operations, and the connections to the nodes.
#[utoipa::path(
    get, path = "/v1/status", operation_id = "getStatus", tag = "sidecar",
    responses((status = 200, description = "The status", body = StatusBody)),
)]
pub(crate) async fn get_status(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    QueryParams::parse(request.uri(), &[])?;
    confirm_sessions(&*state.sidecar).await;
    let status = state.sidecar.status();
    Ok(json_response(
        OK,
        &StatusBody::new(&status, state.sidecar.memory_budget()),
    ))
}

/// Check whether the process is alive
///
/// The status is 200 as long as the process answers.
#[utoipa::path(
    get, path = "/livez", operation_id = "getLiveness", tag = "sidecar",
    responses((status = 200, description = "The process is alive", body = HealthBody)),
)]
pub(crate) async fn livez() -> Response {
    json_response(OK, &HealthBody::of("live"))
}

/// Check whether the sidecar accepts requests
///
/// The status is 200 unless the sidecar is stopping. It does not depend on the cluster: if the cluster loses its quorum,
/// the apps must stay in service.
#[utoipa::path(
    get, path = "/readyz", operation_id = "getReadiness", tag = "sidecar",
    responses(
        (status = 200, description = "The sidecar accepts requests", body = HealthBody),
        (status = 503, description = "draining"),
    ),
)]
pub(crate) async fn readyz(State(state): State<Arc<AppState>>) -> Result<Response, Problem> {
    if state.sidecar.is_draining() {
        return Err(Unavailable::Draining.into());
    }
    let reason = match state.sidecar.subscribe_mode().borrow().reason {
        Some(ModeReason::Outage(kind)) => Some(kind.as_str()),
        Some(_) | None => None,
    };
    let status = "ready";
    Ok(json_response(OK, &HealthBody { status, reason }))
}

/// Drain the sidecar
///
/// From now on, the sidecar refuses new claims and waiting claims with `draining`. Holders can renew and release. The
/// process exits when no claim holds a lock, or after a time limit. Repeat the request to see the progress.
#[utoipa::path(
    post, path = "/v1/drain", operation_id = "drain", tag = "sidecar",
    responses((status = 202, description = "The sidecar is stopping", body = DrainBody)),
)]
pub(crate) async fn drain(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    QueryParams::parse(request.uri(), &[])?;
    parse_empty(&read_optional_body(request).await?)?;
    let progress = state.sidecar.drain();
    Ok(json_response(ACCEPTED, &DrainBody::from(progress)))
}

/// Show metrics for Prometheus
///
/// `docs/reference/telemetry.md` lists the metrics.
#[utoipa::path(
    get, path = "/metrics", operation_id = "getMetrics", tag = "sidecar",
    responses((status = 200, description = "The metrics in the format that `Accept` prefers: OpenMetrics, or Prometheus's text format 0.0.4",
        content((String = "application/openmetrics-text"), (String = "text/plain")))),
)]
pub(crate) async fn get_metrics(
    State(state): State<Arc<AppState>>,
    headers: HeaderMap,
) -> Response {
    let text = metrics::collect_metrics(&*state.sidecar).encode_text();
    metrics_response(&headers, text)
}
