//! Closures of lock name prefixes, for maintenance. They need the right `break` for the prefix.

use std::sync::Arc;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get};
use serde_json::Value;
use utoipa::OpenApi;

use super::authorization::{AdminRequest, authorize_change, operator_name};
use super::consistent_read::{ALL_LOCKS, ConsistentRead};
use super::context::{AdminContext, AdminState};
use super::rule_changes::RuleEditor;
use crate::auth::rules::Right;
use crate::reads::table_reader::copy_closures;
use sidelock_http::closure_bodies::{CloseBody, ClosureBody, ClosureList};
use sidelock_http::json::{CREATED, NO_CONTENT, json_response};
use sidelock_http::json_object::parse_object;
use sidelock_http::locks::ConsistencyParam;
use sidelock_http::request::body::check_content_type;
use sidelock_http::request::query::{QueryParams, path_name};
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_table::Table;
use sidelock_table::command::{Closure, Command};
use sidelock_table::version::Feature;
use sidelock_telemetry::logging::audit::OperatorAction;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_views::problem::{Problem, ProblemCode};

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
    let items = closures.iter().map(ClosureBody::from).collect();
    Ok(read.response(&ClosureList {
        items,
        missing_clusters: read.freshness.missing_names(),
    }))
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
    Extension(action): Extension<OperatorAction>,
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
    let (prefix, closure) = body.into_closure(operator_name(caller).into())?;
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
    set_closure(&admin, action, &prefix, Some(closure.clone())).await?;
    Ok(json_response(
        CREATED,
        &ClosureBody::from(&(prefix, closure)),
    ))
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
    Extension(action): Extension<OperatorAction>,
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
    set_closure(&admin, action, &prefix.into(), None).await?;
    Ok(NO_CONTENT.into_response())
}

async fn set_closure(
    admin: &AdminContext,
    action: OperatorAction,
    prefix: &Arc<str>,
    closure: Option<Closure>,
) -> Result<(), Problem> {
    let prefix = prefix.clone();
    let command = Command::SetClosure { prefix, closure };
    let editor = RuleEditor::begin(admin, action).await?;
    editor.commit(vec![command]).await.map(drop)
}
