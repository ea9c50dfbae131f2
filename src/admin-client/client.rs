//! Requests to one sidecar or node. The client decides by the `code` of a problem document, never by the HTTP
//! status, and leaves retries to its callers.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{CONTENT_TYPE, HeaderMap, LOCATION};
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::answer::parse;
use super::connection_advice;
use super::error::{ClientError, parse_problem};
use super::exit::{self, Failure};
use super::staleness::Staleness;
use sidelock_config::address;
use sidelock_config::releases::{Release, too_old};
use sidelock_config::token_file::TokenFile;
use sidelock_tls::credentials::Credentials;
use sidelock_tls::http_client;
use sidelock_views::fleet::directory::{CLUSTER_HEADER, OPERATOR_HEADER};

pub const SIDECAR_URL_DEFAULT: &str = "http://127.0.0.1:5625";
/// Sidecars send this header with every response. No other server sends it.
const SIDECAR_HEADER: &str = "sidelock-mode";
/// How long a response may take, in addition to the wait that the request itself asks for. Without a quorum, a sidecar
/// holds a request for up to 3 s.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Added for a host name: while a name server is down, glibc waits 5 s before it asks the next.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);
/// A node waits up to 5 s for a quorum before it starts a backup.
const DOWNLOAD_START_TIMEOUT: Duration = Duration::from_secs(30);
const PROBLEM_BYTES_MAX: usize = 1 << 16;
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// A node that is not the leader redirects to it. During elections this can happen several times.
const REDIRECTS_MAX: usize = 4;
/// Everything but the unreserved characters of RFC 3986.
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// Marks responses that are not HTTP, such as those of a TLS port.
const NOT_HTTP: io::ErrorKind = io::ErrorKind::InvalidData;

/// The kind of server that a client expects at its URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerKind {
    Sidecar,
    Core,
    /// A node that another node calls. Errors give no advice about options of the command line.
    Peer,
    /// A sidecar or a node.
    Any,
}

impl fmt::Display for ServerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sidecar => "sidecar",
            Self::Core => "core",
            Self::Peer => "node",
            Self::Any => "server",
        })
    }
}

/// A client for one server.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    base_url: String,
    /// The URL as the user wrote it. For a Unix socket, `base_url` does not contain its path.
    display_url: String,
    server_kind: ServerKind,
    token_file: Option<TokenFile>,
    /// Whether the client uses TLS without a certificate of its own.
    is_anonymous: bool,
    /// See [`Self::only_for`].
    cluster: Option<String>,
    /// See [`Self::for_peers`].
    operator: Option<Arc<str>>,
    /// See [`Self::with_preference`].
    preference: Option<&'static str>,
    /// How long the response to a `GET` may take.
    read_timeout: Duration,
}

impl Client {
    /// `url` is `http://HOST:PORT` or `unix:PATH`; with credentials, it is `https://HOST:PORT`.
    pub fn new(
        url: &str,
        server_kind: ServerKind,
        credentials: Option<&Credentials>,
    ) -> Result<Self, Failure> {
        let builder = match credentials {
            Some(credentials) => {
                http_client::with_credentials(credentials).map_err(Failure::usage)?
            }
            None => http_client::plaintext(),
        };
        let builder = builder.redirect(reqwest::redirect::Policy::none());
        let scheme = scheme(credentials);
        let url = &address::complete_url(url, scheme);
        let (builder, base_url) = match url.strip_prefix("unix:") {
            Some(path) => {
                let path = path.strip_prefix("//").unwrap_or(path);
                (builder.unix_socket(path), "http://localhost".to_owned())
            }
            None => (builder, url.trim_end_matches('/').to_owned()),
        };
        if !base_url.starts_with(scheme) {
            return Err(wrong_scheme(url, server_kind, credentials.is_some()));
        }
        let connect_timeout = match reqwest::Url::parse(&base_url) {
            Ok(url) if url.domain().is_some() => CONNECT_TIMEOUT + LOOKUP_TIMEOUT,
            _ => CONNECT_TIMEOUT,
        };
        let http = builder
            .connect_timeout(connect_timeout)
            .build()
            .map_err(|error| Failure::usage(format_args!("{url:?}: {error}")))?;
        Ok(Self {
            http,
            base_url,
            display_url: url.trim_end_matches('/').to_owned(),
            server_kind,
            token_file: None,
            is_anonymous: credentials.is_some_and(|it| it.identity().is_none()),
            cluster: None,
            operator: None,
            preference: None,
            read_timeout: REQUEST_TIMEOUT,
        })
    }

    /// The client with which a node forwards the change of an operator. It gets its addresses from [`Self::at_each`].
    pub fn for_peers(
        credentials: Option<&Credentials>,
        operator: Option<Arc<str>>,
    ) -> Result<Self, Failure> {
        let url = format!("{}peer.invalid", scheme(credentials));
        let client = Self::new(&url, ServerKind::Peer, credentials)?;
        Ok(Self { operator, ..client })
    }

    /// Sends the header `Prefer` of RFC 7240 with each request.
    pub fn with_preference(&self, preference: Option<&'static str>) -> Self {
        Self {
            preference,
            ..self.clone()
        }
    }

    /// Nodes forward no change of this client, and refuse its requests if they belong to another cluster.
    pub fn only_for(&self, cluster: &str) -> Self {
        Self {
            cluster: Some(cluster.to_owned()),
            ..self.clone()
        }
    }

    pub fn with_token_file(self, path: Option<PathBuf>) -> Self {
        let token_file = path.map(TokenFile::new);
        Self { token_file, ..self }
    }

    pub fn with_read_timeout(&self, read_timeout: Duration) -> Self {
        Self {
            read_timeout,
            ..self.clone()
        }
    }

    /// Clients with the same credentials for other nodes, each given as `HOST:PORT`.
    pub fn at_each(&self, addresses: &[String]) -> Vec<Self> {
        let scheme = self.base_url.split(':').next().unwrap_or_default();
        let urls = addresses.iter().map(|it| format!("{scheme}://{it}"));
        let at = |url: String| Self {
            base_url: url.clone(),
            display_url: url,
            ..self.clone()
        };
        urls.map(at).collect()
    }

    fn prepare(&self, method: Method, url: String) -> reqwest::RequestBuilder {
        let mut request = self.http.request(method, url);
        if let Some(preference) = self.preference {
            request = request.header("prefer", preference);
        }
        if let Some(operator) = &self.operator {
            request = request.header(OPERATOR_HEADER, operator.as_bytes());
        }
        match &self.cluster {
            Some(cluster) => request.header(CLUSTER_HEADER, cluster),
            None => request,
        }
    }

    pub async fn delete(&self, path: &str) -> Result<Value, ClientError> {
        self.request(Method::DELETE, path, None, REQUEST_TIMEOUT)
            .await
    }

    pub async fn get(&self, path: &str) -> Result<Value, ClientError> {
        self.request(Method::GET, path, None, self.read_timeout)
            .await
    }

    /// Like [`Self::get`], for a type that owns its data.
    pub async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        parse(&self.get(path).await?)
    }

    pub async fn post(&self, path: &str, body: &impl Serialize) -> Result<Value, ClientError> {
        self.request(Method::POST, path, Some(&json!(body)), REQUEST_TIMEOUT)
            .await
    }

    /// Like [`Self::get`]. Also returns how old the response may be, if it is not current.
    pub async fn get_with_staleness(
        &self,
        path: &str,
    ) -> Result<(Value, Option<Staleness>), ClientError> {
        let (headers, body) = self
            .request_with_headers(Method::GET, path, None, self.read_timeout)
            .await?;
        Ok((body, Staleness::from_headers(&headers)))
    }

    /// Passes the body of a large response to `write`, part by part. Returns the headers.
    pub async fn download(
        &self,
        path: &str,
        mut write: impl FnMut(&HeaderMap, &[u8]) -> io::Result<()>,
    ) -> Result<HeaderMap, Failure> {
        let uri = format!("{}{path}", self.base_url);
        let failed = |error: reqwest::Error| self.failed(None, &root_cause(&error));
        let sent = self.prepare(Method::GET, uri).send();
        let mut response = tokio::time::timeout(DOWNLOAD_START_TIMEOUT, sent)
            .await
            .map_err(|_elapsed| self.unreachable(None, &"no answer in time"))?
            .map_err(failed)?;
        let (status, headers) = (response.status(), response.headers().clone());
        let mut problem = Vec::new();
        while let Some(part) = tokio::time::timeout(REQUEST_TIMEOUT, response.chunk())
            .await
            .map_err(|_elapsed| self.unreachable(None, &"no answer in time"))?
            .map_err(failed)?
        {
            match status.is_success() {
                true => write(&headers, &part).map_err(|error| {
                    Failure::new(exit::FAILED, format_args!("cannot write the file: {error}"))
                })?,
                false if problem.len() < PROBLEM_BYTES_MAX => problem.extend_from_slice(&part),
                false => break,
            }
        }
        match status.is_success() {
            true => Ok(headers),
            false => {
                self.parse_response(status, &headers, &problem)?;
                Ok(headers)
            }
        }
    }

    /// Sends a large file with `PUT`. The caller has to limit the time.
    pub async fn upload(&self, path: &str, file: tokio::fs::File) -> Result<(), ClientError> {
        let request = self.prepare(Method::PUT, format!("{}{path}", self.base_url));
        let request = request.header(CONTENT_TYPE, "application/octet-stream");
        let response = request.body(file).send().await;
        let response = response.map_err(|error| self.unreachable(None, &root_cause(&error)))?;
        let (status, headers) = (response.status(), response.headers().clone());
        let body = read_body(response).await;
        let body = body.map_err(|error| self.unreachable(None, &error))?;
        self.parse_response(status, &headers, &body).map(drop)
    }

    /// Sends another client's request, and follows redirects to the leader. The response may be an endless stream.
    pub async fn relay(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<reqwest::Response, ClientError> {
        let mut redirected: Option<Uri> = None;
        for _ in 0..=REDIRECTS_MAX {
            let at = redirected.as_ref();
            let url = at.map_or_else(|| format!("{}{path}", self.base_url), Uri::to_string);
            let request = self.prepare(method.clone(), url).headers(headers.clone());
            let response =
                tokio::time::timeout(DOWNLOAD_START_TIMEOUT, request.body(body.clone()).send())
                    .await
                    .map_err(|_elapsed| self.unreachable(at, &"no answer in time"))?
                    .map_err(|error| self.failed(at, &root_cause(&error)))?;
            redirected = redirect_target(response.status(), response.headers());
            if redirected.is_none() {
                return Ok(response);
            }
        }
        Err(self.unreachable(None, &"too many redirects"))
    }

    /// Sends a request and returns the body of the response, `Value::Null` if it is empty.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<Value, ClientError> {
        let response = self.request_with_headers(method, path, body, timeout);
        response.await.map(|(_headers, body)| body)
    }

    /// Fails if the server, or a node of its cluster, reports a release that is too old. This takes a request, so it is only
    /// for a server that has turned out to lack something.
    pub async fn check_release(&self) -> Result<(), ClientError> {
        /// The full types do not fit the responses of those releases.
        #[derive(serde::Deserialize, Default)]
        #[serde(default)]
        struct Versions {
            version: Option<String>,
            members: Vec<Versions>,
        }
        let (kind, url) = (self.server_kind, &self.display_url);
        let path = if kind == ServerKind::Sidecar {
            "/v1/status"
        } else {
            "/v1/cluster"
        };
        let answer = self.exchange(Method::GET, path, None, self.read_timeout);
        let own = answer.await.and_then(|(_, body)| parse(&body));
        let Versions { version, members } = own.unwrap_or_default();
        let versions = members.into_iter().map(|it| it.version).chain([version]);
        let oldest = versions.filter_map(|it| Release::parse(&it?)).min();
        if oldest.is_none_or(Release::is_supported) {
            return Ok(());
        }
        let server = format!("the {kind} at {url}");
        Err(ClientError::WrongServer(too_old(&server)))
    }

    async fn request_with_headers(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<(HeaderMap, Value), ClientError> {
        let answer = self.exchange(method, path, body, timeout).await;
        if answer.as_ref().is_err_and(ClientError::is_unknown_request) {
            self.check_release().await?;
        }
        answer
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<(HeaderMap, Value), ClientError> {
        let first: Uri = format!("{}{path}", self.base_url)
            .parse()
            .map_err(|error| self.unreachable(None, &error))?;
        let token = match &self.token_file {
            Some(file) => Some(read_token(file).await?),
            None => None,
        };
        let mut uri = first.clone();
        let response =
            tokio::time::timeout(timeout, self.send(method, &mut uri, body, token)).await;
        let redirected = Some(&uri).filter(|uri| **uri != first);
        match response {
            Ok(Ok((status, headers, bytes))) => {
                let value = self.parse_response(status, &headers, &bytes)?;
                Ok((headers, value))
            }
            Ok(Err(error)) => Err(self.failed(redirected, &error)),
            Err(_elapsed) => Err(self.unreachable(redirected, &"no answer in time")),
        }
    }

    /// Follows redirects. Afterwards, `uri` is the last one that was called.
    /// Sends the token to the first server only. Another one could misuse it.
    async fn send(
        &self,
        method: Method,
        uri: &mut Uri,
        body: Option<&Value>,
        mut token: Option<String>,
    ) -> io::Result<(StatusCode, HeaderMap, Bytes)> {
        for _ in 0..=REDIRECTS_MAX {
            let mut request = self.prepare(method.clone(), uri.to_string());
            if let Some(token) = token.take() {
                request = request.bearer_auth(token);
            }
            if let Some(body) = body {
                request = request.json(body);
            }
            let response = request.send().await.map_err(|error| root_cause(&error))?;
            let (status, headers) = (response.status(), response.headers().clone());
            if !self.is_expected_server(&headers) {
                // Its body may be endless, and its redirect may lead anywhere.
                return Ok((status, headers, Bytes::new()));
            }
            match redirect_target(status, &headers) {
                Some(next) => *uri = next,
                None => return Ok((status, headers, read_body(response).await?)),
            }
        }
        Err(io::Error::other("too many redirects"))
    }

    fn is_expected_server(&self, headers: &HeaderMap) -> bool {
        match self.server_kind {
            ServerKind::Sidecar => headers.contains_key(SIDECAR_HEADER),
            ServerKind::Core | ServerKind::Peer => !headers.contains_key(SIDECAR_HEADER),
            ServerKind::Any => true,
        }
    }

    /// Sidecars and nodes answer with an empty body, an object, or a problem that has a code.
    fn parse_response(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        bytes: &[u8],
    ) -> Result<Value, ClientError> {
        let value = match bytes {
            [] => Some(Value::Null),
            bytes => serde_json::from_slice(bytes).ok().filter(Value::is_object),
        };
        match value.filter(|_| self.is_expected_server(headers)) {
            Some(value) if status.is_success() => Ok(value),
            value => Err(value
                .and_then(parse_problem)
                .map(|problem| self.name_missing_credentials(problem))
                .unwrap_or_else(|| self.unexpected_status(status))),
        }
    }

    fn name_missing_credentials(&self, mut problem: ClientError) -> ClientError {
        if let ClientError::Problem { code, detail, .. } = &mut problem {
            detail.push_str(match code.as_str() {
                "forbidden" if self.is_anonymous => "; pass --tls-cert and --tls-key",
                "unauthorized" if self.token_file.is_none() => "; pass --api-token-file",
                _ => "",
            });
        }
        problem
    }

    fn failed(&self, redirected: Option<&Uri>, error: &io::Error) -> ClientError {
        let is_plain_node =
            self.server_kind == ServerKind::Core && self.base_url.starts_with("http:");
        match error.kind() {
            NOT_HTTP if is_plain_node => ClientError::WrongServer(format!(
                "{} does not answer in plain HTTP: {}; otherwise check the port of --core-url",
                self.display_url,
                connection_advice::FOR_TLS_PORT
            )),
            NOT_HTTP => self.wrong_server(error),
            io::ErrorKind::NotConnected => {
                ClientError::NotConnected(self.no_answer(redirected, error))
            }
            _ => self.unreachable(redirected, error),
        }
    }

    /// While a sidecar behind a proxy restarts, the proxy responds in its place.
    fn unexpected_status(&self, status: StatusCode) -> ClientError {
        let is_away =
            self.server_kind == ServerKind::Sidecar && matches!(status.as_u16(), 502..=504);
        match self.wrong_server(&format_args!("HTTP status {status}")) {
            ClientError::WrongServer(text) if is_away => ClientError::Unreachable(text),
            error => error,
        }
    }

    fn wrong_server(&self, response: &dyn fmt::Display) -> ClientError {
        let (kind, url) = (self.server_kind, &self.display_url);
        let hint = match kind {
            ServerKind::Sidecar => "; check --url and SIDELOCK_URL",
            ServerKind::Core => {
                "; use the operator address of a node, usually with port 5627 (--core-url, SIDELOCK_CORE_URL)"
            }
            ServerKind::Peer | ServerKind::Any => "",
        };
        ClientError::WrongServer(format!(
            "{url} is not a {kind}: unexpected response ({response}){hint}"
        ))
    }

    fn unreachable(&self, redirected: Option<&Uri>, reason: &dyn fmt::Display) -> ClientError {
        ClientError::Unreachable(self.no_answer(redirected, reason))
    }

    fn no_answer(&self, redirected: Option<&Uri>, reason: &dyn fmt::Display) -> String {
        let (kind, url) = (self.server_kind, &self.display_url);
        let address = match redirected {
            Some(uri) => {
                let scheme = uri.scheme_str().unwrap_or_default();
                let authority = uri.authority().map_or("", |authority| authority.as_str());
                format!("{scheme}://{authority}, to which {url} redirected")
            }
            None => url.clone(),
        };
        let text = format!("no answer from the {kind} at {address}: {reason}");
        let advice = connection_advice::for_tls_failure(&text).or(match kind {
            ServerKind::Sidecar if address == SIDECAR_URL_DEFAULT => {
                Some("name a sidecar with --url or SIDELOCK_URL, or start one for development with `sidelock dev`")
            }
            ServerKind::Core if address.ends_with("//127.0.0.1:5627") => {
                Some("name a node with --core-url or SIDELOCK_CORE_URL")
            }
            _ => None,
        });
        match advice.filter(|_| kind != ServerKind::Peer) {
            Some(advice) => format!("{text}; {advice}"),
            None => text,
        }
    }
}

fn scheme(credentials: Option<&Credentials>) -> &'static str {
    credentials.map_or("http://", |_| "https://")
}

/// Explains which URL or which TLS options would fit.
fn wrong_scheme(url: &str, server_kind: ServerKind, uses_tls: bool) -> Failure {
    match url.split_once(':').map_or("", |(scheme, _)| scheme) {
        "https" if server_kind == ServerKind::Sidecar => Failure::usage(format_args!(
            "{url:?}: sidecars serve plain HTTP: pass http://HOST:PORT or unix:PATH"
        )),
        "https" => Failure::usage(format_args!(
            "{url:?} needs --tls-ca, and also --tls-cert and --tls-key if the server asks for a certificate"
        )),
        "http" | "unix" if uses_tls => Failure::usage(format_args!(
            "{url:?}: with --tls-ca, the URL must be https://HOST:PORT"
        )),
        _ if uses_tls => Failure::usage(format_args!("{url:?} is not https://HOST:PORT")),
        _ => Failure::usage(format_args!(
            "{url:?} is neither http://HOST:PORT nor unix:PATH"
        )),
    }
}

fn redirect_target(status: StatusCode, headers: &HeaderMap) -> Option<Uri> {
    let next = headers.get(LOCATION)?.to_str().ok()?.parse().ok();
    next.filter(|_| status.is_redirection())
}

async fn read_body(mut response: reqwest::Response) -> io::Result<Bytes> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| root_cause(&error))? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(io::Error::new(NOT_HTTP, "more than 64 MiB"));
        }
    }
    Ok(body.freeze())
}

/// The innermost cause is the one that people understand, such as "Connection refused".
fn root_cause(error: &reqwest::Error) -> io::Error {
    let mut cause: &dyn std::error::Error = error;
    let mut kind = match error.is_connect() {
        true => io::ErrorKind::NotConnected,
        false => io::ErrorKind::Other,
    };
    while let Some(inner) = cause.source() {
        if inner.downcast_ref().is_some_and(hyper::Error::is_parse) {
            kind = NOT_HTTP;
        }
        cause = inner;
    }
    io::Error::new(kind, cause.to_string())
}

async fn read_token(file: &TokenFile) -> Result<String, ClientError> {
    let token = file.read().await;
    token.map_err(|error| ClientError::Problem {
        code: "unauthorized".to_owned(),
        detail: format!("{}: {error}", file.path().display()),
        retry_after: None,
        served_by: None,
    })
}

/// Encodes a text as one segment of a path.
pub fn encode_path_segment(text: &str) -> String {
    utf8_percent_encode(text, PATH_ENCODE_SET).to_string()
}
