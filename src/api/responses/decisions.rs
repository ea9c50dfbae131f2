//! The response about one claim: as an HTTP response, or as an event on the client's stream.

use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use axum::response::sse::Event;
use serde::Serialize;

use super::claims::ClaimBody;
use super::mode::{SIDELOCK_MODE, mode_value};
use sidelock_http::event_stream::json_event;
use sidelock_http::json::{ACCEPTED, CREATED, OK, json_response};
use sidelock_sidecar::service::{ClaimAnswer, ClaimView};
use sidelock_table::id::ClaimId;
use sidelock_views::problem::Problem;

const SIDELOCK_TOKEN: HeaderName = HeaderName::from_static("sidelock-token");
pub(crate) const SIDELOCK_CLAIM_ID: HeaderName = HeaderName::from_static("sidelock-claim-id");

#[derive(Serialize)]
struct OutcomeBody<'a, B> {
    request_id: &'a str,
    status: u16,
    body: B,
}

pub(crate) fn decision_response(answer: &ClaimAnswer) -> Response {
    let (status, view) = status_and_view(answer);
    let mut response = claim_response(view);
    *response.status_mut() = status.try_into().expect("it was a status");
    response
}

/// The status and the body of the response to `PUT /v1/claims/{claim_id}`, as an event.
pub(crate) fn outcome_event(
    request_id: &str,
    claim_id: &ClaimId,
    decision: &Result<ClaimAnswer, Problem>,
    trace_id: &str,
) -> (u16, Event) {
    match decision {
        Ok(answer) => {
            let (status, view) = status_and_view(answer);
            outcome(request_id, status, ClaimBody::from(view))
        }
        Err(problem) => {
            let path = format!("/v1/claims/{claim_id}");
            let body = problem.body(&path, trace_id);
            outcome(request_id, problem.code().status().as_u16(), body)
        }
    }
}

fn outcome(request_id: &str, status: u16, body: impl Serialize) -> (u16, Event) {
    let outcome = OutcomeBody {
        request_id,
        status,
        body,
    };
    (status, json_event("outcome", &outcome))
}

fn status_and_view(answer: &ClaimAnswer) -> (u16, &ClaimView) {
    match answer {
        ClaimAnswer::Granted(view) => (CREATED.as_u16(), view),
        ClaimAnswer::AlreadyGranted(view) => (OK.as_u16(), view),
        ClaimAnswer::Queued(view) => (ACCEPTED.as_u16(), view),
    }
}

pub(crate) fn claim_response(view: &ClaimView) -> Response {
    let mut response = json_response(OK, &ClaimBody::from(view));
    let headers = response.headers_mut();
    headers.insert(SIDELOCK_MODE, mode_value(view.mode));
    if let [token] = view.tokens.as_slice() {
        headers.insert(SIDELOCK_TOKEN, HeaderValue::from(token.get()));
    }
    headers.insert(SIDELOCK_CLAIM_ID, claim_id_value(&view.claim_id));
    response
}

pub(crate) fn claim_id_value(id: &ClaimId) -> HeaderValue {
    HeaderValue::try_from(id.as_str()).expect("claim ids are ASCII")
}
