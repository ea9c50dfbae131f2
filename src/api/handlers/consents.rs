//! Consent: which claims this sidecar's identity may decide, and its decisions.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};

use crate::context::AppState;
use crate::openapi_params::ClaimIdPath;
use crate::requests::action_bodies::{ConsentRequestBody, parse_consent};
use crate::requests::query::{QueryParams, claim_id};
use sidelock_http::json::{NO_CONTENT, OK, json_response};
use sidelock_http::request::body::read_body;
use sidelock_sidecar::service::Consistency;
use sidelock_table::reply::VoteReply;
use sidelock_views::consents::ConsentList;
use sidelock_views::problem::{Problem, ProblemCode};

/// List the claims that await your consent
///
/// A policy can demand that others agree before a claim queues. The list contains the claims about which the identity of
/// this sidecar may decide, and has not yet.
#[utoipa::path(
    get, path = "/v1/consents", operation_id = "listConsents", tag = "claims",
    responses((status = 200, description = "The claims", body = ConsentList)),
)]
pub(crate) async fn list_consents(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    QueryParams::parse(request.uri(), &[])?;
    let read = state.sidecar.consents(Consistency::Available).await?;
    let list = ConsentList::new(&read.value).without(&read.missing_clusters);
    Ok(json_response(OK, &list))
}

/// Agree to a claim, or deny it
///
/// Each identity has one vote for each claim, and none for its own claims. One denial refuses the claim.
#[utoipa::path(
    post, path = "/v1/claims/{claim_id}/consent", operation_id = "giveConsent", tag = "claims",
    params(ClaimIdPath),
    request_body = ConsentRequestBody,
    responses(
        (status = 204, description = "The vote counts"),
        (status = 403, description = "forbidden: you are no validator of this claim, or it is your own"),
        (status = 404, description = "not-found: no claim with this id awaits consent"),
        (status = 409, description = "claim-conflict: you have agreed before"),
    ),
)]
pub(crate) async fn give_consent(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let id = claim_id(request.uri())?;
    QueryParams::parse(request.uri(), &[])?;
    let (approves, reason) = parse_consent(&read_body(request).await?)?;
    let (code, text) = match state.sidecar.vote(&id, approves, reason).await? {
        VoteReply::Counted => return Ok(NO_CONTENT.into_response()),
        VoteReply::UnknownClaim => (
            ProblemCode::NotFound,
            "no claim with this id awaits consent; see GET /v1/consents",
        ),
        VoteReply::NotValidator => (
            ProblemCode::Forbidden,
            "the policy does not list this sidecar's identity as a validator",
        ),
        VoteReply::OwnClaim => (
            ProblemCode::Forbidden,
            "nobody can agree to a claim of its own",
        ),
        VoteReply::AlreadyVoted => (
            ProblemCode::ClaimConflict,
            "this identity has agreed before",
        ),
    };
    Err(Problem::new(code, text))
}
