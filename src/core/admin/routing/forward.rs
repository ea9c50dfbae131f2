//! Sends a change on to other clusters, in the name of the operator who made it.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::Method;
use axum::http::request::Parts;
use serde_json::Value;

use super::scope::Scope;
use crate::admin::context::AdminContext;
use crate::admin::problem::unavailable;
use sidelock_admin_client::Client;
use sidelock_admin_client::fleet::{FleetClient, PartialChange, allow_absent};
use sidelock_http::server::ClientConnection;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_views::fleet::directory::{FleetDirectory, MISSING_FIELD, OPERATOR_HEADER};
use sidelock_views::problem::{Problem, ProblemCode};

/// How long a cluster has for a change: shorter than the 10 s for which commands wait, so that they get the explanation.
pub(super) const FORWARD_TIMEOUT: Duration = Duration::from_secs(8);

/// The operator for whom another node has forwarded this request, if it has. Only the identity of this node may speak for
/// others: whoever has it can write to the Raft log anyway.
pub(in crate::admin) fn forwarded_operator(
    admin: &AdminContext,
    request: &Request,
) -> Result<Option<Arc<str>>, Problem> {
    let scope = Scope::of(request.method(), request.uri().path());
    let operator = request.headers().get(OPERATOR_HEADER);
    let Some(operator) = operator.filter(|_| matches!(scope, Scope::Rule | Scope::Handover)) else {
        return Ok(None);
    };
    let credentials = admin.access_control.credentials.as_ref();
    let own = credentials.and_then(|it| it.identity());
    let connection = ClientConnection::of(request);
    if own.is_none() || connection.peer().is_none_or(|it| it.identity != own) {
        let text = "only nodes with the identity of this cluster may forward a change: use the command line, which calls each cluster with your certificate";
        return Err(Problem::new(ProblemCode::Forbidden, text));
    }
    Ok(Some(String::from_utf8_lossy(operator.as_bytes()).into()))
}

/// Makes the operator the caller of a forwarded change, so that the access rules of this cluster decide about it.
pub(super) fn adopt_operator(admin: &AdminContext, request: &mut Request) -> Result<(), Problem> {
    if let Some(operator) = forwarded_operator(admin, request)?
        && let Some(caller) = request.extensions_mut().get_mut::<ConnectionInfo>()
    {
        caller.identity = Some(operator);
    }
    Ok(())
}

/// Sends a request that this cluster has accepted to all others. Returns false if it is a deletion, and none had the rule.
pub(super) async fn forward(
    admin: &AdminContext,
    directory: &FleetDirectory,
    request: &Parts,
    body: &[u8],
) -> Result<bool, Problem> {
    let (method, path) = (&request.method, request.uri.path());
    let partial = |missing: Vec<String>, text: String| {
        tracing::warn!(path, detail = %text, "change has not reached all clusters");
        unavailable(ProblemCode::PartialChange, text).with_extension(MISSING_FIELD, missing)
    };
    let caller = request.extensions.get::<ConnectionInfo>();
    let operator = caller.and_then(|caller| caller.identity.clone());
    let client = Client::for_peers(admin.access_control.credentials.as_ref(), operator);
    let client = client.map_err(|failure| partial(directory.other_names(), failure.message))?;
    let mut others = FleetClient::others(&client, directory);
    // All at once, so that the limit also holds for the whole change.
    (others.time_limit, others.concurrency) = (FORWARD_TIMEOUT, usize::MAX);
    // The handler has parsed the body, unless the request needs none.
    let body = &serde_json::from_slice::<Value>(body).ok();
    let change = |node: Client| async move {
        let sent = node.request(method.clone(), path, body.as_ref(), FORWARD_TIMEOUT);
        match method == Method::DELETE {
            true => Ok(allow_absent(sent.await)?.is_ok()),
            false => Ok(sent.await.map(|_| true)?),
        }
    };
    let own = (directory.name.clone().unwrap_or_default(), false);
    match others.finish_change(own, change).await {
        Ok(done) => Ok(done.iter().any(|(_, has_changed)| *has_changed)),
        Err(PartialChange { missing, failure }) => Err(partial(missing, failure.message)),
    }
}
