//! The operations below `/v1/clients`, with which a client library keeps many claims over one connection.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use futures::stream::{StreamExt, iter, unfold};
use serde_json::json;

use crate::context::AppState;
use crate::openapi_params::ClientIdPath;
use crate::requests::action_bodies::{ClientRenewRequestBody, parse_client_renew};
use crate::requests::prefer::{applied_to_stream, prefers_outcomes, prefers_renewals};
use crate::requests::query::{QueryParams, client_id};
use crate::responses::clients::ClientRenewalBody;
use crate::responses::event_stream::event_stream_response;
use crate::spans::LostClaims;
use crate::stream_connection::StreamConnection;
use sidelock_http::event_stream::json_event;
use sidelock_http::json::{OK, json_response};
use sidelock_http::request::body::read_body;
use sidelock_http::request::query::path_name;
use sidelock_sidecar::service::ClaimError;
use sidelock_views::problem::Problem;

/// Open the stream of a client
///
/// Claims that are taken with `client` need no renewal while this stream is open. If the app ends or closes the stream,
/// they expire at once. If the connection from another machine breaks, a proxy closes it, or the sidecar restarts, they keep
/// their `ttl_ms`: open a stream with a new id, and bind them with `renewClient`.
///
/// With `Prefer: require-renewals`, a claim also expires if `renewClient` has not named it for its `ttl_ms`. A frozen app then
/// loses its locks. The client's waiting claims for those locks end too, with the reason `ttl-expired`, unless they are durable.
///
/// The first event is `open`. When a bound claim ends, an event with the name of its state follows: `lost`, `expired`,
/// `revoked`, `released` or `cancelled`. Its data is a `Claim`. The stream has a comment every 2 s.
///
/// An event `outcome` has the response to a `putClaim` with `Prefer: stream-outcome=ID`, in the fields `request_id`, `status`
/// and `body`. If the stream ends, so do the waits for its outcomes. After a broken connection, repeat those requests within
/// 2 s: their claims keep their places for so long.
#[utoipa::path(
    get, path = "/v1/clients/{client_id}/events", operation_id = "streamClientEvents", tag = "claims",
    params(
        ClientIdPath,
        ("Prefer" = inline(Option<String>), Header, description = "`require-renewals` (RFC 7240): claims expire unless the client renews them. `stream-outcomes`: `Preference-Applied` repeats it if the sidecar can send outcomes"),
    ),
    responses(
        (status = 200, description = "The events", content_type = "text/event-stream", body = String),
        (status = 409, description = "claim-conflict: a stream with this id is open"),
    ),
)]
pub(crate) async fn stream_client_events(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let id = path_name(request.uri())?;
    QueryParams::parse(request.uri(), &[])?;
    let connection = StreamConnection::of(&request);
    let shutdown = connection.shutdown_token();
    let stream = state.clients.open(
        client_id(&id)?,
        state.sidecar.clone(),
        connection,
        prefers_renewals(request.headers()),
        prefers_outcomes(request.headers()),
    )?;
    let reports = unfold(stream, |mut stream| async move {
        Some((stream.next_event().await?, stream))
    });
    let events = iter([json_event("open", &json!({ "client_id": id }))]).chain(reports);
    let mut response = event_stream_response(state.sidecar.clone(), events, shutdown);
    let applied = applied_to_stream(request.headers());
    response.headers_mut().extend(applied);
    Ok(response)
}

/// Get later deadlines for the claims of a client
///
/// A holder must stop when `safe_for_ms` has passed, so ask again after `renew_in_ms`. The sidecar answers alone. The
/// request also binds claims to a new stream, and unbinds or cancels those that the client has given up.
#[utoipa::path(
    post, path = "/v1/clients/{client_id}/renew", operation_id = "renewClient", tag = "claims",
    params(ClientIdPath),
    request_body = ClientRenewRequestBody,
    responses(
        (status = 200, description = "The state of the claims", body = ClientRenewalBody),
        (status = 404, description = "not-found: no stream with this id is open"),
    ),
)]
pub(crate) async fn renew_client(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let id = path_name(request.uri())?;
    QueryParams::parse(request.uri(), &[])?;
    let (kept, abandoned) = parse_client_renew(&read_body(request).await?)?;
    let client = state.clients.get(client_id(&id)?)?;
    for claim in &abandoned {
        client.abandon(claim);
    }
    let mut body = ClientRenewalBody::default();
    for claim in &kept {
        let view = match client.renew(claim) {
            Ok(()) => state.sidecar.claim_view(claim, None, Duration::ZERO).await,
            Err(error) => Err(error),
        };
        match view {
            Ok(view) => body.add(&view),
            Err(ClaimError::Ended(view)) => body.add(&view),
            Err(ClaimError::NotFound(_)) => body.add_unknown(claim),
            Err(error) => return Err(error.into()),
        }
    }
    let mut response = json_response(OK, &body);
    if body.has_lost_claims() {
        response.extensions_mut().insert(LostClaims);
    }
    Ok(response)
}
