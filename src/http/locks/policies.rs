//! Reads of policies. Operators change them at a node of the cluster.

use axum::extract::Request;
use axum::response::Response;
use axum::routing::get;
use utoipa::OpenApi;

use super::backend::{Backend, LockServer};
use super::openapi_params::ConsistencyParam;
use crate::json::read_response;
use crate::request::query::{QueryParams, path_name};
use crate::route::{ResponseFormat, Route};
use sidelock_table::apply::policy::longest_prefix;
use sidelock_table::id::LockName;
use sidelock_views::policies::{PolicyBody, PolicyList};
use sidelock_views::problem::{Problem, ProblemCode};

pub(super) fn routes<S: LockServer>() -> Vec<Route<S>> {
    vec![
        ("/v1/policies", ResponseFormat::Json, get(list_policies)),
        // The policy of all locks has the empty prefix.
        ("/v1/policies/", ResponseFormat::Json, get(get_policy)),
        (
            "/v1/policies/{prefix}",
            ResponseFormat::Json,
            get(get_policy),
        ),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(list_policies, get_policy))]
pub(super) struct Operations;

/// List the policies
///
/// A policy sets rules for all locks whose names start with a prefix. The longest matching prefix applies.
#[utoipa::path(
    get, path = "/v1/policies", operation_id = "listPolicies", tag = "locks",
    params(
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent. Only a node can read policies linearizably"),
        ("lock" = inline(Option<String>), Query, description = "List only the policy that applies to the lock with this name, if there is one", min_length = 1, max_length = 512),
    ),
    responses((status = 200, description = "The policies, by prefix", body = PolicyList)),
)]
async fn list_policies(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let params = QueryParams::parse(request.uri(), &["consistency", "lock"])?;
    let consistency = params.consistency()?;
    let lock = params.parse_with("lock", "the name of a lock", |it| LockName::parse(it).ok())?;
    drop(request);
    let (policies, freshness) = backend.policies(consistency).await?;
    let Some(lock) = lock else {
        return Ok(read_response(freshness, &PolicyList::new(&policies)));
    };
    let name = backend.full_name(&lock);
    let policy = name.and_then(|name| longest_prefix(&policies, name.as_str()));
    let items = Vec::from_iter(policy.map(|(prefix, policy)| PolicyBody::new(prefix, policy)));
    Ok(read_response(freshness, &PolicyList { items }))
}

/// Show the policy of a prefix
///
/// The prefix must be exactly that of the policy. Operators change policies with `sidelock policies`.
#[utoipa::path(
    get, path = "/v1/policies/{prefix}", operation_id = "getPolicy", tag = "locks",
    params(
        ("prefix" = String, Path, description = "The prefix, percent-encoded"),
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent. Only a node can read policies linearizably"),
    ),
    responses(
        (status = 200, description = "The policy", body = PolicyBody),
        (status = 404, description = "not-found"),
    ),
)]
async fn get_policy(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let prefix = path_name(request.uri())?;
    let consistency = QueryParams::parse(request.uri(), &["consistency"])?.consistency()?;
    drop(request);
    let (policies, freshness) = backend.policies(consistency).await?;
    let policy = policies.get(prefix.as_str());
    let policy = policy.ok_or_else(|| no_policy(&prefix))?;
    Ok(read_response(freshness, &PolicyBody::new(&prefix, policy)))
}

pub fn no_policy(prefix: &str) -> Problem {
    let text = format!("there is no policy for the prefix {prefix:?}");
    Problem::new(ProblemCode::NotFound, text)
}
