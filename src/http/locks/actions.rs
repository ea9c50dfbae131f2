//! Checks fencing tokens, and breaks locks.

use axum::extract::Request;
use axum::response::Response;
use axum::routing::post;
use utoipa::OpenApi;

use super::action_bodies::{
    BreakRequestBody, BreakResultBody, VerifyRequestBody, VerifyResultBody, parse_break,
    parse_verify,
};
use super::backend::{Backend, LockServer};
use super::openapi_params::LockNamePath;
use crate::json::{ACCEPTED, OK, json_response};
use crate::request::body::read_body;
use crate::request::query::{QueryParams, lock_name};
use crate::route::{ResponseFormat, Route};
use sidelock_queries::token::VerifyToken;
use sidelock_table::views::locks::{BreakAnswer, Consistency};
use sidelock_views::problem::Problem;

pub(super) fn routes<S: LockServer>() -> Vec<Route<S>> {
    vec![
        (
            "/v1/locks/{name}/verify",
            ResponseFormat::Json,
            post(verify_token),
        ),
        (
            "/v1/locks/{name}/break",
            ResponseFormat::Json,
            post(break_lock),
        ),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(verify_token, break_lock))]
pub(super) struct Operations;

/// Check a fencing token
///
/// The result is always linearizable.
#[utoipa::path(
    post, path = "/v1/locks/{name}/verify", operation_id = "verifyToken", tag = "locks",
    params(LockNamePath),
    request_body = VerifyRequestBody,
    responses((status = 200, description = "Whether the token is still valid", body = VerifyResultBody)),
)]
async fn verify_token(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let name = lock_name(request.uri())?;
    QueryParams::parse(request.uri(), &[])?;
    let token = parse_verify(&read_body(request).await?)?;
    let query = VerifyToken { name, token };
    let (status, _) = backend.read(query, Consistency::Linearizable).await?;
    let body = VerifyResultBody::new(status, backend.mode());
    Ok(json_response(OK, &body))
}

/// Take a lock away from its holders
///
/// For operators. Nodes always serve this operation; a sidecar serves it only in `sidelock dev` or with
/// `--operator-routes`. The lock is free when the holder's sidecar has confirmed the break or its session has ended.
/// A durable claim keeps the lock until its lease is over: `detail` says when. With `force`, the lock is free at once, although
/// the old holder may still be working.
#[utoipa::path(
    post, path = "/v1/locks/{name}/break", operation_id = "breakLock", tag = "locks",
    params(LockNamePath),
    request_body = BreakRequestBody,
    responses(
        (status = 200, description = "The lock is free, or nobody held it", body = BreakResultBody),
        (status = 202, description = "The holder's sidecar was asked to release the lock", body = BreakResultBody),
    ),
)]
async fn break_lock(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let name = lock_name(request.uri())?;
    backend.authorize_break(&name)?;
    QueryParams::parse(request.uri(), &[])?;
    let (reason, force) = parse_break(&read_body(request).await?)?;
    let answer = backend.break_lock(&name, reason, force).await?;
    let body = BreakResultBody::new(&name, answer, force, backend.mode());
    let status = match answer {
        BreakAnswer::NotHeld | BreakAnswer::Freed => OK,
        BreakAnswer::Requested { .. } => ACCEPTED,
    };
    Ok(json_response(status, &body))
}
