//! Closures of lock name prefixes, for maintenance. They need the right `break` for the prefix.

use std::sync::Arc;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get};
use serde::Serialize;
use serde_json::Value;
use utoipa::{OpenApi, ToSchema};

use super::authorization::{AdminRequest, authorize_change, operator_name};
use super::consistent_read::{ALL_LOCKS, ConsistentRead};
use super::context::{AdminContext, AdminState};
use crate::auth::rules::Right;
use crate::reads::table_reader::copy_closures;
use sidelock_config::limits;
use sidelock_http::json::{CREATED, NO_CONTENT, json_response};
use sidelock_http::json_object;
use sidelock_http::json_object::parse_object;
use sidelock_http::locks::ConsistencyParam;
use sidelock_http::request::body::check_content_type;
use sidelock_http::request::query::{QueryParams, path_name};
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_table::Table;
use sidelock_table::command::{Closure, Command};
use sidelock_table::id::{LOCK_NAME_BYTES_MAX, Revision};
use sidelock_table::version::Feature;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_views::problem::{Problem, ProblemCode};

/// One day.
const GRACE_MS_MAX: u32 = 24 * 3_600_000;
/// How many prefixes can be closed at the same time.
const CLOSURES_MAX: usize = 1_000;

pub(super) fn routes() -> Vec<Route<AdminContext>> {
    vec![
        (
            "/v1/closures",
            ResponseFormat::Json,
            get(list_closures).post(close),
        ),
        // A restored cluster closes all locks at first, with the empty prefix.
        ("/v1/closures/", ResponseFormat::Json, delete(open)),
        ("/v1/closures/{prefix}", ResponseFormat::Json, delete(open)),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(list_closures, close, open))]
pub(super) struct Operations;

/// Closes all locks under a prefix.
#[derive(Default, ToSchema)]
#[schema(as = CloseRequest, example = json!({"prefix": "prod/", "reason": "index rebuild", "grace_ms": 30000}))]
struct CloseBody {
    /// The start of the lock names.
    #[schema(value_type = String, min_length = 1, max_length = 512)]
    prefix: Option<String>,
    /// The reason, for those who are refused.
    #[schema(value_type = String, min_length = 1, max_length = 512)]
    reason: Option<String>,
    /// How long holders may stay; 0 if absent.
    #[schema(nullable = false, maximum = 86400000)]
    grace_ms: Option<u32>,
    /// Take the locks away after that time.
    #[schema(nullable = false)]
    revoke: Option<bool>,
    /// With `revoke`: free the locks at once then, although their holders may still be working.
    #[schema(nullable = false)]
    force: Option<bool>,
}

json_object!(CloseBody {
    prefix,
    reason,
    grace_ms,
    revoke,
    force
});

/// A closed prefix.
#[derive(Serialize, ToSchema)]
#[schema(as = Closure)]
struct ClosureBody<'a> {
    /// The start of the lock names.
    prefix: &'a str,
    /// The reason, for those who are refused.
    reason: &'a str,
    /// The operator who closed the prefix.
    operator: &'a str,
    /// How long holders may stay.
    grace_ms: u32,
    /// Whether the locks are taken away after that time.
    revoke: bool,
    /// Whether they are freed at once then; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    force: bool,
}

/// All closed prefixes.
#[derive(Serialize, ToSchema)]
struct ClosureList<'a> {
    /// The closures, by prefix.
    items: Vec<ClosureBody<'a>>,
    /// The clusters of a fleet that this response does not cover; absent if it covers all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing_clusters: Vec<String>,
}

/// List the closed prefixes
///
/// New claims for locks under these prefixes are refused with `closed`.
#[utoipa::path(
    get, path = "/v1/closures", operation_id = "listClosures", tag = "locks",
    params(("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent")),
    responses((status = 200, description = "The closures", body = ClosureList)),
)]
pub(super) async fn list_closures(request: AdminRequest) -> Result<Response, Problem> {
    let query = QueryParams::parse(&request.uri, &["consistency"])?;
    let read = ConsistentRead::begin(&request, ALL_LOCKS, query.consistency()?).await?;
    let closures = read.table.source().read(copy_closures);
    let items = closures.iter().map(closure_body).collect();
    Ok(read.response(&ClosureList {
        items,
        missing_clusters: read.freshness.missing_names(),
    }))
}

fn closure_body((prefix, closure): &(Arc<str>, Closure)) -> ClosureBody<'_> {
    ClosureBody {
        prefix,
        reason: &closure.reason,
        operator: &closure.operator,
        grace_ms: closure.grace_ms,
        revoke: closure.revokes,
        force: closure.forces,
    }
}

/// Close a prefix for maintenance
///
/// The response does not wait until the holders have left. Needs the right `break` for the prefix.
#[utoipa::path(
    post, path = "/v1/closures", operation_id = "closePrefix", tag = "locks",
    request_body = CloseBody,
    responses((status = 201, description = "The prefix is closed", body = ClosureBody)),
)]
async fn close(
    State(admin): AdminState,
    caller: Option<Extension<ConnectionInfo>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let caller = caller.as_deref();
    // The right depends on the prefix, which is in the body. Without any right, the body is not even parsed.
    let prefix = serde_json::from_slice::<Value>(&body).ok();
    let prefix = prefix.and_then(|body| Some(body["prefix"].as_str()?.to_owned()));
    let right = (Right::Break, prefix.as_deref().unwrap_or_default());
    authorize_change(&admin, caller, right)?;
    check_content_type(&headers)?;
    let body: CloseBody = parse_object(&body)?;
    let closure = Closure {
        reopens: false,
        reason: body.reason.unwrap_or_default().into(),
        operator: operator_name(caller).into(),
        grace_ms: body.grace_ms.unwrap_or(0),
        revokes: body.revoke.unwrap_or(false),
        forces: body.force.unwrap_or(false),
        since: Revision(0),
        is_revoking: false,
    };
    let prefix: Arc<str> = body.prefix.unwrap_or_default().into();
    check(&prefix, &closure)?;
    if let Some(warning) = sidelock_config::prefix::warning(&prefix) {
        tracing::warn!(warning, "suspicious closure");
    }
    let can_force = |table: &Table| table.has(Feature::NestedClosures);
    if closure.forces && !admin.confirmed_table().await?.reader().read(can_force) {
        let text =
            "`force` needs table version 4: finish the upgrade with `sidelock cluster finalize`";
        return Err(Problem::invalid(text));
    }
    if admin.table()?.reader().closures().len() >= CLOSURES_MAX {
        let text = format!("{CLOSURES_MAX} prefixes are closed already; open some first");
        return Err(Problem::invalid(text));
    }
    set_closure(&admin, &prefix, Some(closure.clone())).await?;
    Ok(json_response(CREATED, &closure_body(&(prefix, closure))))
}

fn check(prefix: &str, closure: &Closure) -> Result<(), Problem> {
    if prefix.is_empty() || prefix.len() > LOCK_NAME_BYTES_MAX {
        let text = format!("`prefix` must have 1 to {LOCK_NAME_BYTES_MAX} bytes");
        return Err(Problem::invalid(text));
    }
    if closure.reason.is_empty() || closure.reason.len() > limits::REASON_BYTES_MAX {
        let text = format!("`reason` must have 1 to {} bytes", limits::REASON_BYTES_MAX);
        return Err(Problem::invalid(text));
    }
    if closure.forces && !closure.revokes {
        return Err(Problem::invalid("`force` needs `revoke`"));
    }
    if closure.grace_ms > GRACE_MS_MAX {
        let text = format!(
            "`grace_ms` must be at most {GRACE_MS_MAX}, not {}",
            closure.grace_ms
        );
        return Err(Problem::invalid(text));
    }
    Ok(())
}

/// Open a closed prefix
///
/// Needs the right `break` for the prefix.
#[utoipa::path(
    delete, path = "/v1/closures/{prefix}", operation_id = "openPrefix", tag = "locks",
    params(("prefix" = String, Path, description = "The prefix, percent-encoded. It may be empty")),
    responses((status = 204, description = "The prefix is open")),
)]
async fn open(
    State(admin): AdminState,
    caller: Option<Extension<ConnectionInfo>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let prefix = path_name(&uri)?;
    authorize_change(&admin, caller.as_deref(), (Right::Break, &prefix))?;
    let closures = admin.confirmed_table().await?.reader().closures();
    if !closures.iter().any(|(closed, _)| **closed == *prefix) {
        let text = format!("the prefix {prefix:?} is not closed");
        return Err(Problem::new(ProblemCode::NotFound, text));
    }
    set_closure(&admin, &prefix.into(), None).await?;
    Ok(NO_CONTENT.into_response())
}

async fn set_closure(
    admin: &AdminContext,
    prefix: &Arc<str>,
    closure: Option<Closure>,
) -> Result<(), Problem> {
    let prefix = prefix.clone();
    let command = Command::SetClosure { prefix, closure };
    admin.propose(command).await.map(drop)
}
