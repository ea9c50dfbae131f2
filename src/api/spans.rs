//! Traces: the trace id of each request, and the spans of requests and claims if the trace is sampled.

use std::cell::Cell;
use std::fmt::Write as _;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName};
use axum::response::Response;
use opentelemetry::propagation::Extractor;

use sidelock_sidecar::service::{ClaimAnswer, ClaimError, ClaimRequest, ClaimView, TraceContext};
use sidelock_table::claim::ClaimSummary;
use sidelock_table::id::{ClaimId, OwnerId};
use sidelock_telemetry::traces::{self, SpanHandle};
use sidelock_telemetry::{names, propagation};
use sidelock_views::problem::Problem;

/// The trace of a request.
#[derive(Debug, Clone, Default)]
pub(super) struct RequestTrace {
    /// The W3C trace id: the client's, or a new one.
    pub(super) trace_id: Arc<str>,
    span: SpanHandle,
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
        let method = request.method().as_str();
        let span = SpanHandle::from_request(method, route, &HeaderExtractor(request.headers()));
        let Some(trace_id) = span.trace_id() else {
            return Self::without_span(request.headers());
        };
        span.set_attribute("http.request.method", method.to_owned());
        span.set_attribute("http.route", route);
        Self {
            trace_id: trace_id.into(),
            span,
        }
    }

    pub(super) fn without_span(headers: &HeaderMap) -> Self {
        let trace_id = propagation::trace_id(&HeaderExtractor(headers));
        Self {
            trace_id: trace_id.unwrap_or_else(random_id).into(),
            span: SpanHandle::default(),
        }
    }

    /// The trace that `begin` has added to the request.
    pub(super) fn of(request: &Request) -> Self {
        let trace = request.extensions().get::<Self>().cloned();
        trace.unwrap_or_default()
    }

    pub(super) fn record_status(&self, response: &Response) {
        let status = response.status();
        let code = i64::from(status.as_u16());
        self.span.set_attribute("http.response.status_code", code);
        if status.is_server_error() {
            self.span.set_error("");
        }
    }
}

/// 128 random bits as 32 hexadecimal digits, for trace ids and claim ids.
pub(super) fn random_id() -> String {
    let mut text = String::with_capacity(32);
    write!(text, "{:032x}", rand::random::<u128>()).expect("a String accepts all text");
    text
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
}

/// Only the decision shows whether the id is in use by a durable claim, so the span gets it last.
impl Drop for ClaimSpan {
    fn drop(&mut self) {
        if self.span.is_recording() {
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
    /// Starts the span. Its id is derived from the claim id, so that the span `lock.hold` can link to it. Not so for a
    /// durable claim: the hash would let a reader test guesses of the id.
    pub(super) fn begin(trace: &RequestTrace, id: &ClaimId, request: &ClaimRequest) -> Self {
        let derived = trace
            .span
            .is_recording()
            .then(|| traces::acquire_span(&trace.trace_id, id.as_str()))
            .flatten();
        let span_id = derived
            .filter(|_| !request.is_durable)
            .map(|derived| derived.span_id());
        let span = trace.span.child("lock.acquire", span_id);
        if let Some(lock) = request.locks.first().filter(|_| span.is_recording()) {
            span.set_attribute(names::LOCK_NAME, lock.name.to_string());
            span.set_attribute(names::LOCK_MODE, lock.mode.as_str());
            span.set_integer(names::LOCK_COUNT, request.locks.len());
        }
        let context = TraceContext {
            trace_id: Arc::clone(&trace.trace_id),
            traceparent: span.traceparent(),
        };
        Self {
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
        self.span
            .set_attribute(names::LOCK_WAIT_DURATION, view.waited.as_secs_f64());
        self.span
            .set_attribute(names::LOCK_CONTENDED, view.queue_entry.is_some());
        if let Some(entry) = &view.queue_entry {
            self.span
                .set_attribute(names::LOCK_QUEUE_POSITION, i64::from(entry.claims_ahead));
            self.link_blocker(entry.blocked_by.as_ref());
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
                self.link_blocker(contention.holder.as_deref());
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

    /// Links the span to the span of a claim that blocks this one.
    fn link_blocker(&self, blocker: Option<&ClaimSummary>) {
        if let Some(blocker) = blocker {
            let info = &blocker.info;
            self.span
                .set_blocker(info.claim_id.as_str(), &blocker.identity, &info.trace_id);
        }
    }
}
