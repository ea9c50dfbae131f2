//! Step 1 in the path of a claim (docs/internals/architecture.md): the operations below `/v1/claims`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::response::{IntoResponse, Response};

use crate::client_streams::StreamClient;
use crate::context::AppState;
use crate::openapi_params::ClaimIdPath;
use crate::requests::action_bodies::{RenewRequestBody, parse_renew};
use crate::requests::claim_body::{ClaimRequestBody, parse_claim};
use crate::requests::prefer::{
    ASYNC_APPLIED, claim_connections, is_candidate, outcome_request_id, prefers_async, reports_loss,
};
use crate::requests::query::{QueryParams, claim_id, client_id};
use crate::responses::claim_events::{ClaimBinding, claim_events_response};
use crate::responses::claims::{ClaimBody, ClaimList, has_ended};
use crate::responses::decisions::{
    SIDELOCK_CLAIM_ID, claim_id_value, claim_response, decision_response,
};
use crate::spans::{ClaimSpan, RequestTrace, random_id};
use crate::stream_connection::StreamConnection;
use crate::stream_outcomes::OutcomeRequest;
use sidelock_config::limits;
use sidelock_http::json::{ACCEPTED, NO_CONTENT, OK, json_response};
use sidelock_http::long_poll::long_poll;
use sidelock_http::request::accept::prefers_event_stream;
use sidelock_http::request::body::{read_body, read_optional_body};
use sidelock_http::request::query::last_event_id;
use sidelock_platform::clock::{BootClock, Clock};
use sidelock_sidecar::service::{
    Binding, ClaimAnswer, ClaimError, ClaimRequest, ReleaseAnswer, ReleaseMode, Unavailable,
};
use sidelock_table::id::ClaimId;
use sidelock_telemetry::metrics::sidecar_metrics::DecisionOutcome;
use sidelock_views::problem::Problem;

/// A decision is late if it comes this much after the end of the claim's wait.
const LATE_AFTER: Duration = Duration::from_secs(1);

/// Claim locks with your own claim id
///
/// The request is idempotent: if you repeat it with the same id and the same body, you get the same claim. The claim id
/// identifies the holder, so use a new id for each attempt. While the claim waits (`wait_ms`), closing the connection
/// cancels it, unless the request has `queue`. Once the sidecar has sent a grant, the claim holds even if you never read
/// the response. So if you give up on this request, release the claim with `unused=true`, and use a new id afterwards.
///
/// With `client`, the claim is bound to that stream (`streamClientEvents`), unless it is durable. If a sidecar with a state
/// directory restarts during the wait, repeat the request within 10 s: the claim has kept its place.
///
/// With `client` and `Prefer: stream-outcome=ID`, a claim that is not decided at once gets 202 without a body, and gives its
/// connection back. The response follows on the stream, as an event `outcome` with this `ID`. To cancel the wait, list the claim in
/// `abandon` of `renewClient`, and release it with `unused=true`.
#[utoipa::path(
    put, path = "/v1/claims/{claim_id}", operation_id = "putClaim", tag = "claims",
    params(
        ClaimIdPath,
        ("client" = inline(Option<String>), Query, description = "The id of an open client stream", min_length = 1, max_length = 128, pattern = "^[A-Za-z0-9._~-]+$"),
        ("Prefer" = inline(Option<String>), Header, description = "`candidate` (RFC 7240): the claim is for an election, so its wait does not count as contention. `stream-outcome=ID`: the response may come on the stream of `client`. `claim-connections=N`: with `stream-outcome`, half of the client's N connections, but at most 128, may wait 1 s for a direct response"),
    ),
    request_body = ClaimRequestBody,
    responses(
        (status = 200, description = "The claim was granted before", body = ClaimBody),
        (status = 201, description = "The claim is granted", body = ClaimBody),
        (status = 202, description = "The claim waits; only with `queue`, or without a body with `Prefer: stream-outcome`", body = ClaimBody),
        (status = 404, description = "not-found: `client` has no open stream"),
        (status = 409, description = "lock-held, wait-timeout, lock-delay, deadlock, semaphore-limit or claim-conflict"),
        (status = 410, description = "claim-lost: the claim with this id has ended; use a new id"),
    ),
)]
pub(crate) async fn put_claim(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let id = claim_id(request.uri())?;
    let params = QueryParams::parse(request.uri(), &["client"])?;
    let trace = RequestTrace::of(&request);
    let request_id = outcome_request_id(request.headers())?;
    let connections = claim_connections(request.headers())?;
    let mut claim = read_claim(request).await?;
    let client = params
        .get("client")
        .map(|client| state.clients.get(client_id(client)?))
        .transpose()?;
    claim.is_resumable = client.is_some() && !claim.queue;
    claim.client = client
        .as_ref()
        .and_then(|it| it.renewing_number())
        .filter(|_| !claim.is_durable);
    let Some(request_id) = request_id else {
        let answer = decide(state, id, claim, trace, client).await?;
        return Ok(decision_response(&answer));
    };
    let Some(client) = client.filter(|_| !claim.queue) else {
        let detail =
            "`Prefer: stream-outcome` needs the parameter `client`, and a claim without `queue`";
        return Err(Problem::invalid(detail));
    };
    let request = OutcomeRequest {
        state: state.clone(),
        client: client.clone(),
        request_id,
        connections,
        claim_id: id.clone(),
        first_lock: claim.locks[0].name.clone(),
        may_wait: !claim.wait.is_zero(),
        trace: trace.clone(),
    };
    let decision = decide(state, id, claim, trace, Some(client));
    request.respond(Box::pin(decision)).await
}

async fn decide(
    state: Arc<AppState>,
    id: ClaimId,
    claim: ClaimRequest,
    trace: RequestTrace,
    client: Option<Arc<StreamClient>>,
) -> Result<ClaimAnswer, ClaimError> {
    let answer = submit_claim(&state, id, claim, &trace).await?;
    if let Some(client) = client {
        bind_to_client(&client, &answer)?;
    }
    Ok(answer)
}

/// Claim locks with a new claim id
///
/// The sidecar makes the claim id. With `Accept: text/event-stream`, the response is the event stream of the claim, as
/// from `streamClaimEvents` with `bind=true`: the claim lives as long as the connection. If the claim has to wait
/// (`wait_ms`), the stream begins at once and reports the grant or the end of the wait.
#[utoipa::path(
    post, path = "/v1/claims", operation_id = "createClaim", tag = "claims",
    params(
        ("Prefer" = inline(Option<String>), Header, description = "`candidate` (RFC 7240): the claim is for an election, so its wait does not count as contention"),
    ),
    request_body = ClaimRequestBody,
    responses(
        (status = 200, description = "The event stream of the claim, if the client accepts it", content_type = "text/event-stream", body = String),
        (status = 201, description = "The claim is granted", body = ClaimBody),
        (status = 202, description = "The claim waits; only with `queue`", body = ClaimBody),
        (status = 409, description = "lock-held, wait-timeout, lock-delay, deadlock or semaphore-limit"),
        (status = 410, description = "claim-lost: the claim ended before its stream began"),
    ),
)]
pub(crate) async fn create_claim(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    QueryParams::parse(request.uri(), &[])?;
    let trace = RequestTrace::of(&request);
    let connection = StreamConnection::of(&request);
    let is_stream = prefers_event_stream(request.headers());
    let mut claim = read_claim(request).await?;
    if is_stream && claim.is_durable {
        return Err(durable_binding());
    }
    let id = new_claim_id(&state, &claim);
    claim.has_new_id = true;
    if !is_stream {
        let answer = submit_claim(&state, id.clone(), claim, &trace).await?;
        let mut response = decision_response(&answer);
        let location = HeaderValue::try_from(format!("/v1/claims/{id}"));
        let location = location.expect("claim ids are ASCII");
        response.headers_mut().insert(header::LOCATION, location);
        return Ok(response);
    }
    // The stream begins at once and reports the grant, so the claim waits without this request.
    claim.queue |= claim.wait > Duration::ZERO;
    let shutdown = connection.shutdown_token();
    let mut binding = ClaimBinding::new(&state.sidecar, &id, connection);
    submit_claim(&state, id.clone(), claim, &trace).await?;
    binding.bind()?;
    let id_header = claim_id_value(&id);
    let sidecar = state.sidecar.clone();
    let mut response = claim_events_response(sidecar, id, None, Some(binding), shutdown);
    response.headers_mut().insert(SIDELOCK_CLAIM_ID, id_header);
    Ok(response)
}

async fn read_claim(request: Request) -> Result<ClaimRequest, Problem> {
    let is_candidate = is_candidate(request.headers());
    parse_claim(&read_body(request).await?, is_candidate)
}

/// With several clusters, the id names the hash slot of the first lock, so that every sidecar finds the claim.
fn new_claim_id(state: &AppState, claim: &ClaimRequest) -> ClaimId {
    let id = match state.sidecar.slot_for_id(claim) {
        Some(slot) => format!("{}.{slot}", random_id()).into(),
        None => random_id(),
    };
    ClaimId::parse(&id).expect("digits and dots are allowed")
}

/// A durable claim outlives every connection.
fn durable_binding() -> Problem {
    Problem::invalid(
        "a durable claim cannot be bound to a stream: read its events without `bind`, and renew it",
    )
}

async fn submit_claim(
    state: &AppState,
    id: ClaimId,
    claim: ClaimRequest,
    trace: &RequestTrace,
) -> Result<ClaimAnswer, ClaimError> {
    let span = ClaimSpan::begin(trace, &id, &claim);
    let (started, wait) = (BootClock.now(), claim.wait);
    let decision = state.sidecar.claim(id, claim, span.context.clone()).await;
    span.record_decision(&decision);
    let metrics = state.sidecar.metrics();
    if let Ok(ClaimAnswer::Granted(_)) = decision {
        metrics.record_grant();
    }
    let is_late = BootClock.now().since(started) > wait + LATE_AFTER;
    metrics.record_decision(classify_decision(&decision, is_late));
    decision
}

fn bind_to_client(client: &Arc<StreamClient>, answer: &ClaimAnswer) -> Result<(), ClaimError> {
    let (ClaimAnswer::Granted(view)
    | ClaimAnswer::AlreadyGranted(view)
    | ClaimAnswer::Queued(view)) = answer;
    match view.is_durable {
        true => Ok(()),
        false => client.bind(&view.claim_id, view.revision),
    }
}

/// For the metric of decisions: a refusal is a decision too, an outage is a failure.
fn classify_decision(decision: &Result<ClaimAnswer, ClaimError>, is_late: bool) -> DecisionOutcome {
    match decision {
        Err(ClaimError::Unavailable(Unavailable::Draining)) => DecisionOutcome::Refused,
        Err(ClaimError::Unavailable(_) | ClaimError::Jeopardy(_)) => DecisionOutcome::Failed,
        Ok(_) | Err(_) if is_late => DecisionOutcome::Late,
        Ok(_) => DecisionOutcome::Granted,
        Err(_) => DecisionOutcome::Refused,
    }
}

/// Show a claim
///
/// With `wait_revision`, the response comes when the claim has a later revision, or after `wait_ms`.
#[utoipa::path(
    get, path = "/v1/claims/{claim_id}", operation_id = "getClaim", tag = "claims",
    params(
        ClaimIdPath,
        ("wait_revision" = inline(Option<u64>), Query, description = "Wait for a revision greater than this one", minimum = 0),
        ("wait_ms" = inline(Option<u64>), Query, description = "How long to wait at most; with `wait_revision`, 25000 if absent", minimum = 0, maximum = 3600000),
    ),
    responses(
        (status = 200, description = "The claim, even if it has ended", body = ClaimBody),
        (status = 404, description = "not-found"),
    ),
)]
pub(crate) async fn get_claim(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let id = claim_id(request.uri())?;
    let params = QueryParams::parse(request.uri(), &["wait_revision", "wait_ms"])?;
    let poll = long_poll(&params)?;
    drop(request);
    let mut after = poll.after;
    if after.is_none() && poll.wait > Duration::ZERO {
        let current = state.sidecar.claim_view(&id, None, Duration::ZERO).await?;
        after = Some(current.revision);
    }
    let view = state.sidecar.claim_view(&id, after, poll.wait).await?;
    Ok(claim_response(&view))
}

/// Renew the lease of a claim
///
/// The sidecar does this alone. It asks the cluster only if the request has a `value`, or if the claim is durable.
#[utoipa::path(
    post, path = "/v1/claims/{claim_id}/renew", operation_id = "renewClaim", tag = "claims",
    params(ClaimIdPath),
    request_body = RenewRequestBody,
    responses(
        (status = 200, description = "The lease is renewed", body = ClaimBody),
        (status = 404, description = "not-found"),
        (status = 410, description = "claim-lost"),
    ),
)]
pub(crate) async fn renew_claim(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let id = claim_id(request.uri())?;
    QueryParams::parse(request.uri(), &[])?;
    let (ttl, value) = parse_renew(&read_optional_body(request).await?)?;
    let view = state.sidecar.renew(&id, ttl, value).await?;
    Ok(claim_response(&view))
}

/// Release or cancel a claim
///
/// The request can be repeated. An unknown claim id is an error, because it may be mistyped and its lock still be held.
/// The id cannot be used for a claim afterwards, so that a DELETE that overtakes its PUT still takes effect.
///
/// With `Prefer: respond-async`, the response does not wait for the cluster, unless the claim is durable. Later requests
/// to this sidecar take effect after the release, but other sidecars can find the lock held for a moment.
#[utoipa::path(
    delete, path = "/v1/claims/{claim_id}", operation_id = "releaseClaim", tag = "claims",
    params(
        ClaimIdPath,
        ("client" = inline(Option<String>), Query, description = "The id of a client stream that needs no event about this release", min_length = 1, max_length = 128, pattern = "^[A-Za-z0-9._~-]+$"),
        ("unused" = inline(Option<bool>), Query, description = "The app gave up before it learned of a grant, so `min_hold_ms` does not apply"),
        ("Prefer" = inline(Option<String>), Header, description = "`respond-async` (RFC 7240): answer before the cluster has applied the release. `lost`: the app had to stop its work, so metrics and traces count a loss"),
    ),
    responses(
        (status = 202, description = "The cluster has not confirmed the release yet, because of an outage or of `Prefer`. The sidecar sends it until it does"),
        (status = 204, description = "The claim is released: it held its locks until now, or it waited, or this request is a repetition"),
        (status = 404, description = "not-found: there is no such claim"),
        (status = 410, description = "claim-lost: the claim ended before this request, for another reason"),
    ),
)]
pub(crate) async fn release_claim(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let id = claim_id(request.uri())?;
    let params = QueryParams::parse(request.uri(), &["client", "unused"])?;
    let is_unused = params.flag("unused")?;
    let client = params.get("client").map(client_id).transpose()?;
    let client = client.and_then(|client| state.clients.get(client).ok());
    let may_hand_over = (client.as_ref()).is_some_and(|it| it.outcomes().has_waits_on_stream());
    let binding = client.and_then(|client| client.remove(&id));
    let is_async = !is_unused && prefers_async(request.headers());
    let mode = match (is_unused, is_async) {
        (true, _) => ReleaseMode::Unused,
        (false, true) => ReleaseMode::Async,
        (false, false) => ReleaseMode::Sync,
    };
    if reports_loss(request.headers()) {
        state.sidecar.report_loss(&id);
    }
    let answer = state.sidecar.release(&id, mode).await?;
    if let Some(binding) = binding {
        binding.finish();
    }
    // Lets the next holder's grant go out first. Otherwise the lock stays unused while the app prepares its next claim: about
    // 0.2 ms in Python. Nothing relies on this order.
    if may_hand_over {
        tokio::task::yield_now().await;
    }
    Ok(match answer {
        ReleaseAnswer::Released => NO_CONTENT.into_response(),
        ReleaseAnswer::Accepted if is_async => (ACCEPTED, [ASYNC_APPLIED]).into_response(),
        ReleaseAnswer::Accepted => ACCEPTED.into_response(),
    })
}

/// Stream the events of a claim
///
/// The first event reports the current state and has its name, such as `granted` or `queued`. Then come `granted`,
/// `renewed`, `recall-requested` (a delegated lock is wanted, or the lock is closed), `jeopardy`, `safe`, `lost`, `released`, `expired`,
/// `cancelled` and `revoked`. The data of each event is a `Claim`. The stream has a comment every 2 s.
///
/// With `bind=true`, the claim needs no renewal while the stream is open. If the app ends or closes the stream without
/// releasing the claim, the claim expires at once. If the connection from another machine breaks, the claim keeps its
/// `ttl_ms`. Durable claims refuse `bind=true`.
///
/// After a reconnect with `Last-Event-ID`, missed events are repeated. They have the state of their time, and remaining
/// times only if the state still holds.
#[utoipa::path(
    get, path = "/v1/claims/{claim_id}/events", operation_id = "streamClaimEvents", tag = "claims",
    params(
        ClaimIdPath,
        ("bind" = inline(Option<bool>), Query, description = "Whether the claim ends together with this stream"),
        ("Last-Event-ID" = inline(Option<u64>), Header, description = "Continue after the event with this `id`", minimum = 0),
    ),
    responses(
        (status = 200, description = "The events", content_type = "text/event-stream", body = String),
        (status = 204, description = "The claim has ended, and `Last-Event-ID` was its last event"),
        (status = 404, description = "not-found"),
        (status = 410, description = "claim-lost: a claim that has ended cannot be bound"),
    ),
)]
pub(crate) async fn stream_claim_events(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let id = claim_id(request.uri())?;
    let bind = QueryParams::parse(request.uri(), &["bind"])?.flag("bind")?;
    // HEAD must have no effect.
    let bind = bind && request.method() != Method::HEAD;
    let after = last_event_id(request.headers())?;
    let connection = StreamConnection::of(&request);
    let shutdown = connection.shutdown_token();
    drop(request);
    let view = state.sidecar.claim_view(&id, None, Duration::ZERO).await?;
    if bind && view.is_durable {
        return Err(durable_binding());
    }
    if has_ended(view.state) && after.is_some_and(|after| after >= view.revision) {
        return Ok(NO_CONTENT.into_response());
    }
    let binding = match bind {
        true => Some(ClaimBinding::existing(
            &state.sidecar,
            &id,
            connection,
            Binding::KeepsAlive,
        )?),
        false => None,
    };
    let sidecar = state.sidecar.clone();
    Ok(claim_events_response(sidecar, id, after, binding, shutdown))
}

/// List the claims of this sidecar
///
/// The list contains claims that hold or wait. A claim that has ended can still be read by its id for a while.
#[utoipa::path(
    get, path = "/v1/claims", operation_id = "listClaims", tag = "claims",
    params(
        ("limit" = inline(Option<u64>), Query, description = "Maximum number of items in a page; 100 if absent", minimum = 1, maximum = 1000),
        ("cursor" = inline(Option<String>), Query, description = "`next_cursor` of the previous page", min_length = 1, max_length = 128),
    ),
    responses((status = 200, description = "A page of claims, sorted by id", body = ClaimList)),
)]
pub(crate) async fn list_claims(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let (limit, cursor) = QueryParams::parse(request.uri(), &["limit", "cursor"])?
        .page(limits::PAGE_LIMITS, |cursor| ClaimId::parse(cursor).ok())?;
    let cursor = cursor.as_ref().map(ClaimId::as_str);
    let page = state.sidecar.claims(limit, cursor);
    Ok(json_response(OK, &ClaimList::from(&page)))
}
