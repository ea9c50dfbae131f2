//! Checks who may use the operators' HTTP API.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::{AdminContext, Server};
use super::problem::unavailable;
use crate::auth::access::Rights;
use crate::auth::rules::Right;
use sidelock_config::limits;
use sidelock_http::json_object::parse_document;
use sidelock_http::locks::query_routes;
use sidelock_http::request::body::{check_content_type, collect_body};
use sidelock_http::server::{ClientConnection, check_admitted};
use sidelock_queries::Access;
use sidelock_telemetry::logging::audit::BodyExcerpt;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_ui as ui;
use sidelock_views::backup::RESTORE_PATH;
use sidelock_views::problem::{Problem, ProblemCode};

/// Probes and scrapers need no certificate for these.
pub(crate) const PUBLIC_PATHS: &[&str] = &["/livez", "/readyz", "/metrics"];

/// The handlers of these leave out what the caller may not read.
static FILTERED_PATHS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let queries = query_routes::<AdminContext>().into_iter();
    let paths = queries.map(|(path, ..)| path);
    paths.chain(["/v1/fleet/clusters"]).collect()
});

/// Checks requests that read the state of the whole cluster. The handlers check reads of single locks, and changes. Turns
/// the problems of all of them into responses.
pub(super) async fn authorize(
    State(admin): State<Arc<AdminContext>>,
    request: Request,
    next: Next,
) -> Response {
    let uri = request.uri().clone();
    let mut response = match admit(&admin, request).await {
        Ok(request) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    if let Some(problem) = response.extensions_mut().remove::<Problem>() {
        response = problem.render(uri.path(), "");
        complete_location(response.headers_mut(), &admin, &uri);
        // For the audit trail.
        response.extensions_mut().insert(problem);
    }
    response
}

/// Returns the request with its whole body, and with the caller's `ConnectionInfo` as an extension.
async fn admit(admin: &AdminContext, mut request: Request) -> Result<Request, Problem> {
    check_admitted(&request)?;
    if let Some(caller) = ClientConnection::of(&request).peer() {
        request.extensions_mut().insert(caller.clone());
    }
    // A backup does not fit into memory, so its handler writes it to a file as it arrives.
    if request.uri().path() != RESTORE_PATH || !is_admin(admin, &request) {
        let bytes_max = body_bytes_max(admin, &request);
        request = receive_body(request, bytes_max).await?;
    }
    check_request(admin, &request)?;
    Ok(request)
}

/// Only callers with the right `admin` can make the node keep a large body.
fn body_bytes_max(admin: &AdminContext, request: &Request) -> usize {
    let is_admin = || is_admin(admin, request);
    let opens_slot = |path: &str| path.starts_with("/v1/fleet/slots/") && path.ends_with("/open");
    match request.uri().path() {
        "/v1/policies" if is_admin() => limits::POLICY_SET_BODY_BYTES_MAX,
        path if opens_slot(path) && is_admin() => limits::OPEN_SLOT_BODY_BYTES_MAX,
        _ => limits::BODY_BYTES_MAX,
    }
}

fn is_admin(admin: &AdminContext, request: &Request) -> bool {
    let caller = request.extensions().get::<ConnectionInfo>();
    authorize_change(admin, caller, (Right::Admin, "")).is_ok()
}

/// Receives the whole body. If a response is sent before that, the connection cannot be used for another request.
async fn receive_body(request: Request, bytes_max: usize) -> Result<Request, Problem> {
    let (parts, body) = request.into_parts();
    match collect_body(body, bytes_max, limits::BODY_READ_TIMEOUT).await {
        Ok(body) => {
            if let Some(excerpt) = parts.extensions.get::<BodyExcerpt>() {
                excerpt.fill(&body);
            }
            Ok(Request::from_parts(parts, body.into()))
        }
        Err(problem) => {
            let close = HeaderValue::from_static("close");
            Err(problem.with_header(header::CONNECTION, close))
        }
    }
}

/// A problem names only the address of the leader. `Location` needs the whole URL, with TLS if this node uses it.
fn complete_location(headers: &mut HeaderMap, admin: &AdminContext, uri: &Uri) {
    let Some(Ok(leader)) = headers.get(header::LOCATION).map(HeaderValue::to_str) else {
        return;
    };
    let scheme = match admin.access_control.credentials {
        Some(_) => "https",
        None => "http",
    };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    if let Ok(location) = HeaderValue::from_str(&format!("{scheme}://{leader}{path}")) {
        headers.insert(header::LOCATION, location);
    }
}

/// Refuses requests that a web page of another site makes a browser send.
pub(super) fn check_origin(request: &Request) -> Result<(), Problem> {
    let connection = ClientConnection::of(request);
    let caller = connection.peer();
    if caller.is_none_or(|caller| !caller.encrypted && is_local(caller)) {
        check_host_header(request.headers())?;
    }
    if ui::is_cross_origin(request) {
        let text = "web pages of other sites and ports may not use this API";
        return Err(Problem::new(ProblemCode::Forbidden, text));
    }
    Ok(())
}

fn check_request(admin: &AdminContext, request: &Request) -> Result<(), Problem> {
    check_origin(request)?;
    let path = request.uri().path();
    if PUBLIC_PATHS.contains(&path) {
        return Ok(());
    }
    if let Some(obstacle) = admin.refusal() {
        return Err(unavailable(ProblemCode::NotReady, obstacle));
    }
    let caller = request.extensions().get::<ConnectionInfo>();
    // Handlers check changes and reads of locks, because they know the lock. Everything else shows the whole cluster, also
    // to HEAD requests, whose response has the length of the body.
    let is_about_locks = FILTERED_PATHS.contains(&path) || path.starts_with("/v1/locks/");
    if is_about_locks || !request.method().is_safe() {
        return Ok(());
    }
    let rights = admin.access_control.rights(caller);
    if rights.allows(Right::Read, "") {
        return Ok(());
    }
    Err(match path {
        "/" | "/ui" | "/ui/" if rights.identity().is_none() => forbidden(
            caller,
            "see this; `sidelock ui` opens the page with the operator's certificate",
        ),
        _ => forbidden(caller, "see this"),
    })
}

/// A request with the rights of its caller.
#[derive(Clone)]
pub(super) struct AdminRequest {
    pub(super) server: Server,
    pub(super) uri: Uri,
    pub(super) rights: Rights,
    pub(super) connection: Option<ConnectionInfo>,
}

impl<S: Send + Sync> FromRequestParts<Arc<S>> for AdminRequest
where
    Server: From<Arc<S>>,
{
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, context: &Arc<S>) -> Result<Self, Infallible> {
        Ok(Self::new(Arc::clone(context).into(), parts))
    }
}

impl AdminRequest {
    pub(super) fn new(server: Server, parts: &Parts) -> Self {
        let connection = parts.extensions.get::<ConnectionInfo>().cloned();
        let rights = match &server {
            Server::Node(admin) => admin.access_control.rights(connection.as_ref()),
            // Everybody who reaches a replay may read all of it.
            Server::Replay(_) => Rights::default(),
        };
        Self {
            server,
            uri: parts.uri.clone(),
            rights,
            connection,
        }
    }

    pub(super) fn forbidden_read(&self) -> Problem {
        forbidden(self.connection.as_ref(), "see this")
    }

    pub(super) fn authorize_access(&self, access: Access<'_>) -> Result<(), Problem> {
        match self.rights.allows_access(access) {
            true => Ok(()),
            false => Err(self.forbidden_read()),
        }
    }
}

/// Checks the right to make a change, and parses the JSON body.
pub(super) fn authorize_and_parse<T: Serialize + DeserializeOwned>(
    admin: &AdminContext,
    caller: Option<&ConnectionInfo>,
    (right, name): (Right, &str),
    headers: &HeaderMap,
    body: &[u8],
) -> Result<T, Problem> {
    authorize_change(admin, caller, (right, name))?;
    check_content_type(headers)?;
    parse_document(body)
}

/// Checks the right to make a change. Without certificates, only this machine may make changes.
pub(super) fn authorize_change(
    admin: &AdminContext,
    caller: Option<&ConnectionInfo>,
    (right, name): (Right, &str),
) -> Result<(), Problem> {
    let rights = admin.access_control.rights(caller);
    if !rights.allows(right, name) {
        return Err(forbidden(caller, "change this"));
    }
    let is_open = admin.allow_remote_admin && right == Right::Admin;
    if rights.identity().is_none() && !caller.is_some_and(is_local) && !is_open {
        let text = "without certificates, changes are accepted only from the node's own machine: run the command there";
        return Err(Problem::new(ProblemCode::Forbidden, text));
    }
    Ok(())
}

fn forbidden(caller: Option<&ConnectionInfo>, action: &str) -> Problem {
    let identity = caller.and_then(|caller| caller.identity.as_ref());
    let text = match identity {
        Some(identity) => format!("no access rule lets {identity} {action}"),
        None => format!("use a client certificate with an identity to {action}"),
    };
    Problem::new(ProblemCode::Forbidden, text)
}

fn is_local(caller: &ConnectionInfo) -> bool {
    caller.address.ip().to_canonical().is_loopback()
}

/// Protects against DNS rebinding: a web page can make a browser send requests here, but then `Host` has the page's name.
fn check_host_header(headers: &HeaderMap) -> Result<(), Problem> {
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    match host.is_some_and(is_trusted_host) {
        true => Ok(()),
        false => {
            let text = "the header `Host` must be an IP address or localhost";
            Err(Problem::new(ProblemCode::Forbidden, text))
        }
    }
}

fn is_trusted_host(host: &str) -> bool {
    if host.parse::<SocketAddr>().is_ok() || host.parse::<IpAddr>().is_ok() {
        return true;
    }
    let name = host.rsplit_once(':').map_or(host, |(name, _port)| name);
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || bare.parse::<IpAddr>().is_ok()
}

/// The operator's name in the history.
pub(super) fn operator_name(caller: Option<&ConnectionInfo>) -> String {
    match caller {
        Some(ConnectionInfo {
            identity: Some(identity),
            ..
        }) => identity.to_string(),
        Some(caller) => format!("operator at {}", caller.address.ip()),
        None => "operator".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_localhost_are_trusted_hosts() {
        for host in [
            "127.0.0.1:5627",
            "localhost:5627",
            "[::1]:5627",
            "localhost",
            "::1",
        ] {
            assert!(is_trusted_host(host), "{host}");
        }
        for host in ["evil.example:5627", "evil.example", ""] {
            assert!(!is_trusted_host(host), "{host}");
        }
    }
}
