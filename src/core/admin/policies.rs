//! Policies of lock name prefixes: changes by operators with the right `admin`.

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::put;
use tokio::task::spawn_blocking;
use utoipa::OpenApi;

use super::authorization::{authorize_and_parse, authorize_change};
use super::context::{AdminContext, AdminState};
use super::rule_changes::RuleEditor;
use crate::auth::rules::Right;
use crate::reads::table_reader::TableReader;
use sidelock_http::json::NO_CONTENT;
use sidelock_http::locks::no_policy;
use sidelock_http::request::query::{QueryParams, path_name};
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_table::Table;
use sidelock_table::apply::policy_set::single_changes;
use sidelock_table::command::{Command, Policy};
use sidelock_table::reply::Reply;
use sidelock_table::version::Feature;
use sidelock_telemetry::logging::audit::OperatorAction;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_views::policies::{PolicyBody, PolicyList, PolicyReplacement};
use sidelock_views::problem::Problem;

pub(super) fn routes() -> Vec<Route<AdminContext>> {
    // The middleware has limited the body.
    let replace = put(replace_policies).layer(DefaultBodyLimit::disable());
    vec![
        ("/v1/policies", ResponseFormat::Json, replace),
        // The policy of all locks has the empty prefix.
        (
            "/v1/policies/",
            ResponseFormat::Json,
            put(put_policy).delete(delete_policy),
        ),
        (
            "/v1/policies/{prefix}",
            ResponseFormat::Json,
            put(put_policy).delete(delete_policy),
        ),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(replace_policies, put_policy, delete_policy))]
pub(super) struct Operations;

/// Set the policy of a prefix
///
/// The body replaces the whole policy. Needs the right `admin`.
#[utoipa::path(
    put, path = "/v1/policies/{prefix}", operation_id = "putPolicy", tag = "locks",
    params(("prefix" = String, Path, description = "The prefix, percent-encoded. It may be empty")),
    request_body = PolicyBody,
    responses((status = 204, description = "The policy is in force")),
)]
async fn put_policy(
    State(admin): AdminState,
    Extension(action): Extension<OperatorAction>,
    caller: Option<Extension<ConnectionInfo>>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let prefix = path_name(&uri)?;
    let right = (Right::Admin, "");
    let body: PolicyBody = authorize_and_parse(&admin, caller.as_deref(), right, &headers, &body)?;
    let policy = body.to_policy(&prefix).map_err(Problem::invalid)?;
    check_table_version(&admin, std::slice::from_ref(&body)).await?;
    log_warnings(&body, &prefix);
    set_policy(&admin, action, &prefix, Some(policy)).await
}

/// The leader would drop a field that the table does not have yet.
async fn check_table_version(admin: &AdminContext, policies: &[PolicyBody]) -> Result<(), Problem> {
    let has_turns = |table: &Table| table.has(Feature::Turns);
    let needs_turns = policies.iter().any(|it| it.group_waiters == Some(true));
    if needs_turns && !admin.confirmed_table().await?.reader().read(has_turns) {
        let text = "`group_waiters` needs table version 7: finish the upgrade with `sidelock cluster finalize`";
        return Err(Problem::invalid(text));
    }
    Ok(())
}

/// Callers without the command `sidelock policies` get no warning of their own.
fn log_warnings(policy: &PolicyBody, prefix: &str) {
    if let Some(warning) = policy.warnings(prefix).first() {
        tracing::warn!(warning, "suspicious policy");
    }
}

/// Delete the policy of a prefix
///
/// The policy of the next shorter prefix then applies. Needs the right `admin`.
#[utoipa::path(
    delete, path = "/v1/policies/{prefix}", operation_id = "deletePolicy", tag = "locks",
    params(("prefix" = String, Path, description = "The prefix, percent-encoded. It may be empty")),
    responses((status = 204, description = "The policy is deleted")),
)]
async fn delete_policy(
    State(admin): AdminState,
    Extension(action): Extension<OperatorAction>,
    caller: Option<Extension<ConnectionInfo>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let prefix = path_name(&uri)?;
    authorize_change(&admin, caller.as_deref(), (Right::Admin, ""))?;
    let known = admin.confirmed_table().await?.reader().policies();
    if !known.contains_key(prefix.as_str()) {
        return Err(no_policy(&prefix));
    }
    set_policy(&admin, action, &prefix, None).await
}

async fn set_policy(
    admin: &AdminContext,
    action: OperatorAction,
    prefix: &str,
    policy: Option<Policy>,
) -> Result<Response, Problem> {
    let prefix = prefix.into();
    let editor = RuleEditor::begin(admin, action).await?;
    propose_changes(editor, vec![Command::SetPolicy { prefix, policy }]).await
}

/// Replace all policies
///
/// The node checks the whole set, and replaces the present one in one log entry. Needs the right `admin`.
#[utoipa::path(
    put, path = "/v1/policies", operation_id = "replacePolicies", tag = "locks",
    request_body = PolicyReplacement,
    responses((status = 204, description = "The policies are in force")),
)]
async fn replace_policies(
    State(admin): AdminState,
    Extension(action): Extension<OperatorAction>,
    caller: Option<Extension<ConnectionInfo>>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let right = (Right::Admin, "");
    let PolicyReplacement { items } =
        authorize_and_parse(&admin, caller.as_deref(), right, &headers, &body)?;
    QueryParams::parse(&uri, &[])?;
    check_table_version(&admin, &items).await?;
    let editor = RuleEditor::begin(&admin, action).await?;
    let reader = admin.confirmed_table().await?.reader().clone();
    // The checks of a large set would hold up the other tasks of this thread.
    let planned = spawn_blocking(move || replacement_commands(&reader, &PolicyList { items }));
    let commands = planned.await.expect("checking policies does not panic");
    propose_changes(editor, commands.map_err(Problem::invalid)?).await
}

fn replacement_commands(reader: &TableReader, wanted: &PolicyList) -> Result<Vec<Command>, String> {
    let (items, wanted) = (&wanted.items, wanted.to_set()?);
    for policy in items {
        log_warnings(policy, policy.prefix.as_deref().unwrap_or_default());
    }
    if reader.read(|table| table.has(Feature::PolicySets)) {
        return Ok(vec![Command::ReplacePolicies(wanted)]);
    }
    let changes = single_changes(&reader.policies(), &wanted).map_err(|it| it.to_string())?;
    let command = |(prefix, policy)| Command::SetPolicy { prefix, policy };
    Ok(changes.into_iter().map(command).collect())
}

async fn propose_changes(
    editor: RuleEditor<'_>,
    commands: Vec<Command>,
) -> Result<Response, Problem> {
    for reply in editor.commit(commands).await? {
        match reply {
            Reply::PolicySet(Ok(())) => {}
            Reply::PolicySet(Err(error)) => return Err(Problem::invalid(error.to_string())),
            other => unreachable!("a policy has the reply {other:?}"),
        }
    }
    Ok(NO_CONTENT.into_response())
}
