//! Sends a change on to other clusters, in the name of the operator who made it.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, header};
use futures::future::{join_all, select_ok};
use serde_json::Value;

use super::scope::Scope;
use crate::admin::context::AdminContext;
use crate::admin::problem::unavailable;
use sidelock_http::server::ClientConnection;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_tls::http_client::{self, root_cause};
use sidelock_views::fleet::directory::{
    CLUSTER_HEADER, FleetDirectory, MISSING_FIELD, partial_change_text,
};
use sidelock_views::problem::{Problem, ProblemCode};

/// How long a cluster has for a change: shorter than the 10 s for which commands wait, so that they get the explanation.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(8);
/// The identity for which a node forwards a change.
const OPERATOR_HEADER: &str = "sidelock-operator";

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

pub(super) struct ForwardedChange {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
    pub operator: Option<Arc<str>>,
}

pub(super) struct ForwardError {
    pub reason: String,
    /// The cluster has refused the change, and would do so again.
    pub is_final: bool,
}

impl From<String> for ForwardError {
    fn from(reason: String) -> Self {
        let is_final = false;
        Self { reason, is_final }
    }
}

impl ForwardedChange {
    pub(super) fn new(request: &Parts, body: Bytes) -> Self {
        let caller = request.extensions.get::<ConnectionInfo>();
        Self {
            method: request.method.clone(),
            path: request.uri.path().to_owned(),
            body,
            operator: caller.and_then(|caller| caller.identity.clone()),
        }
    }

    /// Returns false if this is a deletion, and no other cluster had the rule.
    pub(super) async fn forward(
        &self,
        admin: &AdminContext,
        directory: &FleetDirectory,
    ) -> Result<bool, Problem> {
        let client = NodeClient::new(admin);
        let mut sent = Vec::new();
        for (name, cluster) in directory.others() {
            sent.push(self.send(&client, name, &cluster.http));
        }
        let results = join_all(sent).await;
        let mut reached = Vec::from_iter(directory.name.clone());
        let (mut failed, mut has_changed) = (Vec::new(), false);
        for (name, result) in directory.other_names().into_iter().zip(results) {
            match result {
                Ok(is_changed) => {
                    has_changed |= is_changed;
                    reached.push(name);
                }
                Err(error) => failed.push((name, error.reason)),
            }
        }
        if failed.is_empty() {
            return Ok(has_changed);
        }
        let text = partial_change_text(&reached, &failed);
        tracing::warn!(path = %self.path, detail = %text, "change has not reached all clusters");
        let missing: Vec<String> = failed.into_iter().map(|(name, _)| name).collect();
        Err(unavailable(ProblemCode::PartialChange, text).with_extension(MISSING_FIELD, missing))
    }

    pub(super) async fn send(
        &self,
        client: &Result<NodeClient, String>,
        cluster: &str,
        addresses: &[String],
    ) -> Result<bool, ForwardError> {
        let sent = tokio::time::timeout(FORWARD_TIMEOUT, self.call(client, cluster, addresses));
        let late = |_elapsed| Err("no answer in time".to_owned().into());
        sent.await.unwrap_or_else(late)
    }

    async fn call(
        &self,
        client: &Result<NodeClient, String>,
        cluster: &str,
        addresses: &[String],
    ) -> Result<bool, ForwardError> {
        let client = client.as_ref().map_err(String::clone)?;
        let url = client.ready_node(addresses).await? + &self.path;
        let mut request = client
            .http
            .request(self.method.clone(), url)
            .header(CLUSTER_HEADER, cluster)
            .header(header::CONTENT_TYPE, "application/json")
            .body(self.body.clone());
        if let Some(operator) = &self.operator {
            request = request.header(OPERATOR_HEADER, operator.as_bytes());
        }
        let response = request.send().await.map_err(|error| root_cause(&error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(true);
        }
        let problem: Value = response.json().await.unwrap_or_default();
        let reason = match (problem["code"].as_str(), problem["detail"].as_str()) {
            (Some("not-found"), _) if self.method == Method::DELETE => return Ok(false),
            (Some(code), Some(detail)) => format!("{code}: {detail}"),
            _ => format!("HTTP status {status}"),
        };
        let is_final = status.is_client_error();
        Err(ForwardError { reason, is_final })
    }
}

/// Calls nodes with the present certificate of this one, and follows their redirects to the leader.
pub(super) struct NodeClient {
    http: reqwest::Client,
    scheme: &'static str,
}

impl NodeClient {
    pub(super) fn new(admin: &AdminContext) -> Result<Self, String> {
        let (builder, scheme) = match &admin.access_control.credentials {
            Some(credentials) => (http_client::with_credentials(credentials), "https"),
            None => (Ok(http_client::plaintext()), "http"),
        };
        let builder = builder.map_err(|error| error.to_string())?;
        let http = builder.build().map_err(|error| root_cause(&error))?;
        Ok(Self { http, scheme })
    }

    /// The URL of the node that is ready first. All are asked at once, so that one that hangs costs no time.
    async fn ready_node(&self, addresses: &[String]) -> Result<String, String> {
        let mut probes = Vec::new();
        for address in addresses {
            probes.push(Box::pin(self.probe(format!("{}://{address}", self.scheme))));
        }
        if probes.is_empty() {
            return Err("no address is known".to_owned());
        }
        Ok(select_ok(probes).await?.0)
    }

    async fn probe(&self, url: String) -> Result<String, String> {
        match self.http.get(format!("{url}/readyz")).send().await {
            Ok(response) if response.status().is_success() => Ok(url),
            Ok(_) => Err(format!("{url} is not ready")),
            Err(error) => Err(format!("{url}: {}", root_cause(&error))),
        }
    }
}
