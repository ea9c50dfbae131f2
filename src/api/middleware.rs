//! Wraps every route: checks the request before the handler runs, and completes the response after it.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use tower::{Layer, Service};

use super::context::AppState;
use super::metrics;
use super::origin::check_origin;
use super::responses::mode::{SIDELOCK_MODE, mode_value};
use super::serve::repeats_bound_claim;
use super::spans::RequestTrace;
use sidelock_http::request::accept::{accept_quality, accepts_by_name};
use sidelock_http::route::ResponseFormat;
use sidelock_http::server::check_admitted;
use sidelock_platform::memory_budget::{BudgetFull, MemoryUse, Priority};
use sidelock_sidecar::service::Unavailable;
use sidelock_views::problem::{MEDIA_TYPE as PROBLEM, Problem, ProblemCode};

/// These routes need no token: the kubelet cannot send one.
const PUBLIC_ROUTES: &[&str] = &["/livez", "/readyz"];

/// Metrics and the largest claim fit.
const UNCHECKED_RESPONSE_BYTES_MAX: usize = 64 * 1024;

const JSON: &str = "application/json";
const EVENTS: &str = "text/event-stream";

/// Marks a response whose request goes on, and records its own status when it ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeferredStatus;

/// The panic hook has logged where it happened.
pub(crate) fn panic_problem() -> Problem {
    let detail = "this request made the sidecar panic; report it as a bug";
    Problem::new(ProblemCode::Internal, detail)
}

/// The middleware of one route.
#[derive(Clone)]
pub(super) struct RouteLayer {
    pub(super) state: Arc<AppState>,
    pub(super) route: &'static str,
    pub(super) format: ResponseFormat,
    /// Whether clients on other machines may use the route, without a token.
    pub(super) is_public: bool,
}

impl<S> Layer<S> for RouteLayer {
    type Service = RouteService<S>;

    fn layer(&self, inner: S) -> RouteService<S> {
        RouteService {
            inner,
            layer: self.clone(),
        }
    }
}

/// A route with its middleware.
#[derive(Clone)]
pub(super) struct RouteService<S> {
    inner: S,
    layer: RouteLayer,
}

impl<S> Service<Request> for RouteService<S>
where
    S: Service<Request, Error = Infallible> + Clone + Send + 'static,
    S::Response: IntoResponse,
    S::Future: Send + 'static,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        if self.layer.has_valid_token(request.headers()) {
            return self.handle(request, true);
        }
        // The token file may have been replaced a moment ago.
        let mut service = self.clone();
        Box::pin(async move {
            service.layer.reload_token().await;
            let has_token = service.layer.has_valid_token(request.headers());
            service.handle(request, has_token).await
        })
    }
}

/// The parts of a request that are needed to complete its response.
struct RequestInfo {
    method: Method,
    uri: Uri,
    trace: RequestTrace,
}

impl<S> RouteService<S>
where
    S: Service<Request, Error = Infallible>,
    S::Response: IntoResponse,
    S::Future: Send + 'static,
{
    fn handle(
        &mut self,
        mut request: Request,
        has_token: bool,
    ) -> BoxFuture<'static, Result<Response, Infallible>> {
        let layer = self.layer.clone();
        let checked = layer.check_request(&request, has_token);
        let info = RequestInfo {
            method: request.method().clone(),
            uri: request.uri().clone(),
            trace: match &checked {
                Ok(()) => RequestTrace::begin(&mut request, layer.route),
                Err(_) => RequestTrace::without_span(request.headers()),
            },
        };
        if let Err(problem) = checked {
            let response = layer.complete_response(&info, problem.into_response());
            return Box::pin(std::future::ready(Ok(response)));
        }
        let response = self.inner.call(request);
        Box::pin(async move {
            let response = match AssertUnwindSafe(response).catch_unwind().await {
                Ok(Ok(response)) => response.into_response(),
                Ok(Err(never)) => match never {},
                Err(_panic) => panic_problem().into_response(),
            };
            Ok(layer.complete_response(&info, response))
        })
    }
}

impl RouteLayer {
    fn check_request(&self, request: &Request, has_token: bool) -> Result<(), Problem> {
        if let Err(problem) = check_admitted(request)
            && !repeats_bound_claim(&self.state.clients, request)
        {
            return Err(problem);
        }
        if !self.is_public {
            check_origin(&self.state.config.allowed_hosts, request)?;
        }
        if !has_token {
            let detail =
                "send the header `Authorization: Bearer TOKEN` with the token of this sidecar";
            let problem = Problem::new(ProblemCode::Unauthorized, detail);
            let scheme = HeaderValue::from_static("Bearer");
            return Err(problem.with_header(header::WWW_AUTHENTICATE, scheme));
        }
        self.check_accept(request.headers())
    }

    fn check_accept(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let accepts = |media_type| accept_quality(headers, media_type) > 0;
        let (is_accepted, formats) = match self.format {
            ResponseFormat::Any => return Ok(()),
            // Generated clients accept only problems where a successful response has no body.
            ResponseFormat::Json => (accepts(JSON) || accepts_by_name(headers, PROBLEM), JSON),
            ResponseFormat::Events => (accepts(EVENTS), EVENTS),
            ResponseFormat::JsonOrEvents => (
                accepts(JSON) || accepts(EVENTS),
                "application/json or text/event-stream",
            ),
        };
        match is_accepted {
            true => Ok(()),
            false => Err(Problem::new(
                ProblemCode::NotAcceptable,
                format!("this path returns {formats}; allow it in the header `Accept`"),
            )),
        }
    }

    /// Whether the client may use the route as far as the token is concerned.
    fn has_valid_token(&self, headers: &HeaderMap) -> bool {
        if self.is_public || PUBLIC_ROUTES.contains(&self.route) {
            return true;
        }
        let Some(token) = &self.state.config.token else {
            return true;
        };
        let sent = headers.get(header::AUTHORIZATION);
        sent.is_some_and(|sent| token.current().matches_header(sent.as_bytes()))
    }

    async fn reload_token(&self) {
        if let Some(token) = &self.state.config.token
            && let Err(error) = token.reload().await
        {
            tracing::debug!(%error, "cannot reload the API token; the old one stays valid");
        }
    }

    /// A large response stays in memory until its client has read it. Only a read can be refused at this point.
    fn check_size(&self, info: &RequestInfo, response: &Response) -> Result<(), BudgetFull> {
        let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        if bytes <= UNCHECKED_RESPONSE_BYTES_MAX || info.method != Method::GET {
            return Ok(());
        }
        let memory = self.state.sidecar.memory_budget();
        memory.check(MemoryUse::Requests, bytes, Priority::Normal)
    }

    fn complete_response(&self, info: &RequestInfo, mut response: Response) -> Response {
        if let Err(full) = self.check_size(info, &response) {
            response = Problem::from(Unavailable::MemoryFull(full)).into_response();
        }
        if let Some(problem) = response.extensions_mut().remove::<Problem>() {
            response = problem.render(info.uri.path(), &info.trace.trace_id);
        }
        let headers = response.headers_mut();
        if !headers.contains_key(SIDELOCK_MODE) {
            headers.insert(SIDELOCK_MODE, mode_value(self.state.sidecar.current_mode()));
        }
        if response.extensions().get::<DeferredStatus>().is_some() {
            return response;
        }
        let status = response.status();
        info.trace
            .record_status(&info.method, &info.uri, self.route, &response);
        metrics::count_request(
            self.state.sidecar.metrics(),
            self.route,
            &info.method,
            status,
        );
        response
    }
}
