//! Traces: the trace id of each request, and the spans of requests and claims if the trace is sampled.

use std::cell::Cell;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, Uri};
use axum::response::Response;
use opentelemetry::propagation::Extractor;

use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_sidecar::service::{
    ClaimAnswer, ClaimError, ClaimRequest, ClaimView, Sampling, TraceContext,
};
use sidelock_table::claim::ClaimSummary;
use sidelock_table::id::{ClaimId, OwnerId};
use sidelock_telemetry::blame::Blame;
use sidelock_telemetry::names;
use sidelock_telemetry::spans::propagation;
use sidelock_telemetry::spans::traces::{self, PendingSpan, SpanHandle};
use sidelock_views::problem::{Problem, ProblemCode};

/// The trace of a request.
#[derive(Debug, Clone, Default)]
pub(super) struct RequestTrace {
    /// The W3C trace id: the client's, or a new one.
    pub(super) trace_id: Arc<str>,
    sampling: Sampling,
    span: SpanHandle,
    /// In place of `span`, for a request that starts a trace only if it fails.
    deferred: Option<Arc<PendingSpan>>,
}

impl RequestTrace {
    /// Starts the span of a request, and adds the trace to its extensions.
    pub(super) fn begin(request: &mut Request, route: &'static str) -> Self {
        // Probes and scrapes would make an idle sidecar send 30,000 traces a day.
        let is_probe = || matches!(route, "/livez" | "/readyz" | "/metrics");
        let trace = match traces::is_enabled() && !is_probe() {
            true => Self::with_span(request, route),
            false => Self::without_span(request.headers()),
        };
        request.extensions_mut().insert(trace.clone());
        trace
    }

    fn with_span(request: &Request, route: &'static str) -> Self {
        let Some(pending) = PendingSpan::sample(route, &HeaderExtractor(request.headers())) else {
            return Self::without_span(request.headers());
        };
        let trace_id = pending.trace_id().into();
        let (span, deferred) = match is_routine(request.method(), route) && !pending.has_parent() {
            true => (SpanHandle::default(), Some(Arc::new(pending))),
            false => (
                start_request_span(&pending, request.method(), request.uri(), route),
                None,
            ),
        };
        Self {
            trace_id,
            sampling: Sampling::Sampled,
            span,
            deferred,
        }
    }

    pub(super) fn without_span(headers: &HeaderMap) -> Self {
        let caller = propagation::caller_span(&HeaderExtractor(headers));
        let sampling = match &caller {
            Some(span) if span.is_sampled() => Sampling::Sampled,
            _ if traces::is_enabled() => Sampling::NotSampled,
            _ => Sampling::Unknown,
        };
        let trace_id = caller.map_or_else(random_id, |span| span.trace_id().to_string().into());
        Self {
            trace_id,
            sampling,
            span: SpanHandle::default(),
            deferred: None,
        }
    }

    /// The trace that `begin` has added to the request.
    pub(super) fn of(request: &Request) -> Self {
        let trace = request.extensions().get::<Self>().cloned();
        trace.unwrap_or_default()
    }

    pub(super) fn record_status(
        &self,
        method: &Method,
        uri: &Uri,
        route: &'static str,
        response: &Response,
    ) {
        let status = response.status();
        let has_lost_claims = || response.extensions().get::<LostClaims>().is_some();
        let span = match &self.deferred {
            None if self.span.is_recording() => &self.span,
            Some(pending) if status.as_u16() >= 400 || has_lost_claims() => {
                &start_request_span(pending, method, uri, route)
            }
            _ => return,
        };
        set_status(span, status.as_u16());
        if has_lost_claims() {
            span.set_attribute("error.type", ProblemCode::ClaimLost.as_str());
            span.set_error(ProblemCode::ClaimLost.as_str());
        }
    }

    /// For a claim whose response goes to the client's stream.
    pub(super) fn record_outcome(&self, status: u16) {
        set_status(&self.span, status);
    }
}

fn set_status(span: &SpanHandle, status: u16) {
    span.set_integer("http.response.status_code", status);
    if status >= 500 {
        span.set_attribute("error.type", status.to_string());
        span.set_error("");
    }
}

/// Marks a response with status 200 to a renewal of many claims, of which some have failed.
#[derive(Debug, Clone, Copy)]
pub(super) struct LostClaims;

/// Whether a request without a parent starts no trace unless it fails: renewals, releases and reads. The app's sampler has not
/// decided about these, and `lock.hold` shows a release already. Claims and the actions of operators start traces.
fn is_routine(method: &Method, route: &str) -> bool {
    match route {
        "/v1/claims/{claim_id}/renew"
        | "/v1/clients/{client_id}/renew"
        | "/v1/locks/{name}/verify" => true,
        "/v1/claims/{claim_id}" => method != Method::PUT,
        _ => method.is_safe(),
    }
}

fn start_request_span(
    pending: &PendingSpan,
    method: &Method,
    uri: &Uri,
    route: &'static str,
) -> SpanHandle {
    let span = pending.start(&format!("{method} {route}"));
    span.set_attribute("http.request.method", method.to_string());
    span.set_attribute("http.route", route);
    span.set_attribute("url.scheme", "http");
    span.set_attribute("url.path", redacted_path(uri.path(), route));
    span
}

/// Keeps only the segments that match the route, or name a lock or a prefix. Any other one may be the id of a durable claim,
/// with which anybody could release its locks. `REDACTED` is the replacement in OpenTelemetry's conventions.
fn redacted_path(path: &str, route: &str) -> String {
    let mut patterns = route.split('/');
    let segments = path.split('/').map(|segment| match patterns.next() {
        Some("{name}" | "{prefix}") => segment,
        Some(literal) if literal == segment => segment,
        _ if segment.is_empty() => segment,
        _ => "REDACTED",
    });
    segments.collect::<Vec<_>>().join("/")
}

/// 128 random bits as 32 hexadecimal digits, for trace ids and claim ids.
pub(super) fn random_id() -> Arc<str> {
    let mut digits = [0; 32];
    write!(&mut digits[..], "{:032x}", rand::random::<u128>()).expect("32 digits fit");
    str::from_utf8(&digits).expect("digits are ASCII").into()
}

struct HeaderExtractor<'a>(&'a HeaderMap);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn get_all(&self, key: &str) -> Option<Vec<&str>> {
        self.0
            .get_all(key)
            .iter()
            .map(|value| value.to_str().ok())
            .collect()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

/// The span of a claim, from the request to the decision.
pub(super) struct ClaimSpan {
    span: SpanHandle,
    /// The context for spans of other components that work on the claim.
    pub(super) context: TraceContext,
    id: ClaimId,
    owner: Option<OwnerId>,
    /// Whether the id may be that of a durable claim, with which anybody can release its locks.
    is_id_secret: Cell<bool>,
    /// The name that the cluster has given a durable claim. The span `lock.hold` has it too.
    shown_id: Cell<Option<ClaimId>>,
    /// `None` unless the span is recorded.
    began_at: Option<Instant>,
    /// As the app was told. Otherwise the span measures it.
    waited: Cell<Option<Duration>>,
}

/// Only the decision shows whether the id is in use by a durable claim, so the span gets it last.
impl Drop for ClaimSpan {
    fn drop(&mut self) {
        if let Some(began_at) = self.began_at {
            let waited = self
                .waited
                .get()
                .unwrap_or_else(|| BootClock.now().since(began_at));
            self.span
                .set_attribute(names::LOCK_WAIT_DURATION, waited.as_secs_f64());
            let shown = self.shown_id.take().map(|id| id.to_string());
            let id = shown.unwrap_or_else(|| self.redact(self.id.as_str()));
            self.span.set_attribute(names::LOCK_CLAIM_ID, id);
            if let Some(owner) = &self.owner {
                self.span
                    .set_attribute(names::LOCK_OWNER, self.redact(owner.as_str()));
            }
        }
    }
}

impl ClaimSpan {
    pub(super) fn begin(trace: &RequestTrace, id: &ClaimId, request: &ClaimRequest) -> Self {
        let span = trace.span.child("lock.acquire", None);
        if let Some(lock) = request.locks.first().filter(|_| span.is_recording()) {
            span.set_attribute(names::LOCK_NAME, lock.name.to_string());
            span.set_attribute(names::LOCK_MODE, lock.mode.as_str());
            span.set_integer(names::LOCK_COUNT, request.locks.len());
        }
        let context = TraceContext {
            trace_id: Arc::clone(&trace.trace_id),
            traceparent: span.traceparent(),
            sampling: trace.sampling,
        };
        Self {
            began_at: span.is_recording().then(|| BootClock.now()),
            waited: Cell::new(None),
            span,
            context,
            id: id.clone(),
            owner: request.owner.clone(),
            is_id_secret: Cell::new(request.is_durable),
            shown_id: Cell::new(None),
        }
    }

    fn redact(&self, text: &str) -> String {
        match self.is_id_secret.get() {
            true => self.id.redact(text),
            false => text.to_owned(),
        }
    }

    pub(super) fn record_decision(&self, decision: &Result<ClaimAnswer, ClaimError>) {
        if !self.span.is_recording() {
            return;
        }
        match decision {
            Ok(ClaimAnswer::Granted(view) | ClaimAnswer::AlreadyGranted(view)) => {
                self.span.set_attribute(names::LOCK_OUTCOME, "granted");
                if let Some(token) = view.tokens.first() {
                    self.span.set_integer(names::LOCK_TOKEN, token.get());
                }
                self.record_claim(view);
            }
            Ok(ClaimAnswer::Queued(view)) => {
                self.span.set_attribute(names::LOCK_OUTCOME, "queued");
                self.record_claim(view);
            }
            Err(error) => self.record_error(error),
        }
    }

    fn record_claim(&self, view: &ClaimView) {
        self.shown_id.set(view.shown_id.clone());
        self.span
            .set_attribute(names::LOCK_CACHED, view.granted_locally);
        self.waited.set(Some(view.waited));
        self.span
            .set_attribute(names::LOCK_CONTENDED, view.queue_entry.is_some());
        if let Some(entry) = &view.queue_entry {
            self.span
                .set_attribute(names::LOCK_QUEUE_POSITION, i64::from(entry.claims_ahead));
            self.link_blocker(entry.blame.as_deref(), entry.first_blocker.as_deref());
        }
    }

    fn record_error(&self, error: &ClaimError) {
        let problem = Problem::from(error.clone());
        self.span
            .set_attribute(names::LOCK_OUTCOME, problem.code().as_str());

        match error {
            ClaimError::Held(contention) | ClaimError::WaitTimeout { contention, .. } => {
                self.span.set_attribute(names::LOCK_CONTENDED, true);
                self.span
                    .set_attribute(names::LOCK_QUEUE_WAITERS, i64::from(contention.waiters));
                self.link_blocker(contention.blame.as_deref(), contention.holder.as_deref());
            }
            ClaimError::Unavailable(_) | ClaimError::Jeopardy(_) => {
                self.span.set_error(self.redact(problem.detail()));
            }
            ClaimError::Conflict(_) => self.is_id_secret.set(true),
            ClaimError::LockDelay { .. }
            | ClaimError::Deadlock(_)
            | ClaimError::SemaphoreLimit { .. }
            | ClaimError::QueueFull { .. }
            | ClaimError::TooManyClaims { .. }
            | ClaimError::TableFull { .. }
            | ClaimError::TooManyConsents { .. }
            | ClaimError::Closed { .. }
            | ClaimError::ConsentDenied { .. }
            | ClaimError::ConsentTimeout
            | ClaimError::LockOrder { .. }
            | ClaimError::BeyondPolicy { .. }
            | ClaimError::SpansClusters(_)
            | ClaimError::AmbiguousId(_)
            | ClaimError::Ended(_)
            | ClaimError::NotFound(_)
            | ClaimError::Invalid(_)
            | ClaimError::Denied { .. } => {}
        }
    }

    /// Names the claim to blame for a wait, or else one that is in the way now.
    fn link_blocker(&self, blame: Option<&Blame>, holder: Option<&ClaimSummary>) {
        if let Some(blocker) = blame.map(|it| &it.hold.claim).or(holder) {
            self.span
                .set_blocker(blocker, blame.map(|it| it.blocked_for));
        }
    }
}
