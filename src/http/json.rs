//! JSON responses with their statuses and headers.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use sidelock_views::fleet::directory::MISSING_HEADER;
use sidelock_views::freshness::Freshness;
use sidelock_views::json_values::json_bytes;

/// The request has created something.
pub const CREATED: StatusCode = StatusCode::CREATED;
/// The request succeeded.
pub const OK: StatusCode = StatusCode::OK;
/// The request is accepted, but not completed yet.
pub const ACCEPTED: StatusCode = StatusCode::ACCEPTED;
/// The request succeeded, and there is nothing to return.
pub const NO_CONTENT: StatusCode = StatusCode::NO_CONTENT;

/// A response with a JSON body.
pub fn json_response(status: StatusCode, body: &impl Serialize) -> Response {
    let mut response = Response::new(Body::from(json_bytes(body)));
    *response.status_mut() = status;
    // The response to a claim has seven headers. With less capacity the map would grow twice.
    *response.headers_mut() = HeaderMap::with_capacity(8);
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The response to a successful read.
pub fn read_response(freshness: Freshness, body: &impl Serialize) -> Response {
    let mut response = json_response(OK, body);
    response.headers_mut().extend(freshness.headers());
    if !freshness.missing_clusters.is_empty()
        && let Ok(names) = HeaderValue::try_from(freshness.missing_clusters.join(", "))
    {
        response.headers_mut().insert(MISSING_HEADER, names);
    }
    response
}

/// The result of a probe.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Health)]
pub struct HealthBody<'a> {
    /// Open enum: live, ready.
    #[schema(example = "live")]
    pub status: &'a str,
    /// Only at a ready sidecar whose cluster does not answer: why, as `reason` of the mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reason: Option<&'a str>,
}

impl HealthBody<'_> {
    pub fn of(status: &'static str) -> Self {
        let reason = None;
        Self { status, reason }
    }
}
