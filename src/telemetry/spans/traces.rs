//! Creates spans for sampled requests and exports them over OTLP. Other requests get a span only for a long wait.
//!
//! The sampler decides once, when a request arrives, and all later spans follow that decision. The span ids of waiting and
//! holding claims are computed from the trace id and the claim. So each side can link to the span of the other one
//! without receiving its id.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use opentelemetry::propagation::Extractor;
use opentelemetry::trace::{
    SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
    TracerProvider,
};
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{
    IdGenerator, RandomIdGenerator, Sampler, SamplingDecision, SdkTracerProvider, ShouldSample,
};
use tracing::Span;
use tracing::level_filters::LevelFilter;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

use super::span_presets::{Preset, PresetTracer};
use super::{propagation, span_export};
use crate::names;
use crate::otlp::attribute_limits::AttributeLimits;
use crate::otlp::otlp_config::Signal;
use sidelock_platform::clock::system_time;
use sidelock_table::claim::ClaimSummary;
use sidelock_table::id::ClaimRef;

/// All spans of Sidelock have this target. The exporting layer sends only these spans.
const SPAN_TARGET: &str = "sidelock::trace";

/// Set if the environment variables enable traces.
static TRACING: OnceLock<Tracing> = OnceLock::new();

struct Tracing {
    provider: SdkTracerProvider,
    sampler: Sampler,
    limits: AttributeLimits,
}

/// Creates the layer that exports spans, if the environment variables enable it. Fails with a text if the variables are
/// invalid. Must not be called from async code, because the exporter has a runtime of its own.
pub(crate) fn export_layer<S>(
    resource: &Resource,
) -> Result<Option<impl Layer<S> + Send + Sync + 'static>, String>
where
    S: tracing::Subscriber + for<'a> LookupSpan<'a> + Send + Sync,
{
    let Some(protocol) = Signal::Traces.protocol()? else {
        return Ok(None);
    };
    let provider = span_export::provider(protocol, resource)?;
    let tracer = PresetTracer(provider.tracer("sidelock"));
    let tracing = Tracing {
        provider,
        sampler: span_export::sampler(),
        limits: AttributeLimits::of_spans(),
    };
    if TRACING.set(tracing).is_err() {
        return Ok(None); // A second server in this process uses the layer of the first one.
    }
    let layer = tracing_opentelemetry::layer()
        .with_tracer(tracer)
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_level(false)
        .with_tracked_inactivity(false)
        .with_filter(Targets::new().with_target(SPAN_TARGET, LevelFilter::INFO));
    Ok(Some(layer))
}

/// Whether traces are exported at all.
pub fn is_enabled() -> bool {
    TRACING.get().is_some()
}

/// Sends the remaining spans. Blocks at most for `timeout`.
pub(crate) fn shutdown(timeout: Duration) {
    if let Some(tracing) = TRACING.get()
        && let Err(error) = tracing.provider.shutdown_with_timeout(timeout)
    {
        tracing::warn!(%error, "some spans were not exported");
    }
}

/// The ids and the start time of a span. Nothing is exported without [`Self::start`], so the outcome of a request can decide.
#[derive(Debug)]
pub struct PendingSpan {
    kind: &'static str,
    parent: Context,
    trace: TraceId,
    span: SpanId,
    start: SystemTime,
}

impl PendingSpan {
    /// The span of a request, if the request is sampled. Its parent is the span that the headers name. Without one, it
    /// starts a new trace.
    pub fn sample(route: &str, carrier: &dyn Extractor) -> Option<Self> {
        let tracing = TRACING.get()?;
        // Most requests have no `traceparent` and are not sampled. They cost only a random number.
        let caller = propagation::extract(carrier);
        let decided = caller.as_ref().filter(|caller| caller.is_decided);
        let decided = decided.map(|caller| remote_context(caller.span.clone()));
        let given = caller
            .as_ref()
            .map(|caller| &caller.span)
            .filter(|span| span.is_valid());
        let trace = match given {
            Some(given) => given.trace_id(),
            None => RandomIdGenerator::default().new_trace_id(),
        };
        let kind = SpanKind::Server;
        let sampled =
            tracing
                .sampler
                .should_sample(decided.as_ref(), trace, route, &kind, &[], &[]);
        if sampled.decision != SamplingDecision::RecordAndSample {
            return None;
        }
        Some(Self {
            kind: "server",
            parent: given.cloned().map(remote_context).unwrap_or_default(),
            trace,
            span: RandomIdGenerator::default().new_span_id(),
            start: system_time(),
        })
    }

    /// A span that began `age` ago, below `traceparent` or else at the root of a trace. Of the samplers, only `always_off`
    /// prevents it.
    pub(crate) fn in_retrospect(
        age: Duration,
        trace_id: &str,
        traceparent: Option<&str>,
    ) -> Option<Self> {
        if matches!(TRACING.get()?.sampler, Sampler::AlwaysOff) {
            return None;
        }
        let (traceparent, tracestate) = split_traceparent(traceparent.unwrap_or_default());
        let random = RandomIdGenerator::default();
        Some(Self {
            kind: "internal",
            parent: sampled_context(traceparent, tracestate).unwrap_or_default(),
            trace: TraceId::from_hex(trace_id).unwrap_or_else(|_| random.new_trace_id()),
            span: random.new_span_id(),
            start: system_time().checked_sub(age)?,
        })
    }

    pub fn has_parent(&self) -> bool {
        self.parent.has_active_span()
    }

    pub fn trace_id(&self) -> String {
        self.trace.to_string()
    }

    pub fn traceparent(&self) -> String {
        format!("00-{}-{}-01", self.trace, self.span)
    }

    /// Call it at most once.
    pub fn start(&self, name: &str) -> SpanHandle {
        let preset = Preset {
            trace: Some(self.trace),
            span: Some(self.span),
            start: Some(self.start),
        };
        SpanHandle::start(name, self.kind, &self.parent, preset)
    }
}

/// The span of a sampled request or of a part of it. It does nothing if the request is not sampled.
#[derive(Debug, Clone, Default)]
pub struct SpanHandle(Option<Arc<OpenSpan>>);

#[derive(Debug)]
struct OpenSpan {
    /// Ends the span when it is dropped.
    _guard: Span,
    /// Reaches the span without a lookup in the subscriber.
    context: Context,
    start: SystemTime,
}

impl SpanHandle {
    /// A child of the span whose [`Self::traceparent`] this is.
    pub fn remote_child(name: &str, traceparent: Option<&str>, id: Option<SpanId>) -> Self {
        let (traceparent, tracestate) = split_traceparent(traceparent.unwrap_or_default());
        Self::from_w3c(name, traceparent, tracestate, id)
    }

    /// A child of a span in another process, if its `traceparent` has the flag `sampled`.
    pub fn from_w3c(name: &str, traceparent: &str, tracestate: &str, id: Option<SpanId>) -> Self {
        let Some(parent) = TRACING
            .get()
            .and_then(|_| sampled_context(traceparent, tracestate))
        else {
            return Self::default();
        };
        Self::start(name, "internal", &parent, Preset::with_span_id(id))
    }

    /// A child of this span.
    pub fn child(&self, name: &str, id: Option<SpanId>) -> Self {
        let Some(open) = &self.0 else {
            return Self::default();
        };
        Self::start(name, "internal", &open.context, Preset::with_span_id(id))
    }

    /// A span in a new trace that links to all `spans`. If none of them is sampled, this one is not sampled either.
    pub fn linked<'a>(name: &str, spans: impl Iterator<Item = &'a Self>) -> Self {
        let links: Vec<SpanContext> = spans.filter_map(Self::span_context).collect();
        if links.is_empty() {
            return Self::default();
        }
        let span = Self::start(name, "internal", &Context::new(), Preset::default());
        for link in links {
            span.add_link(Some(link));
        }
        span
    }

    fn start(name: &str, kind: &str, parent: &Context, mut preset: Preset) -> Self {
        let start = *preset.start.get_or_insert_with(system_time);
        let span = tracing::info_span!(
            target: "sidelock::trace",
            parent: None,
            "span",
            otel.name = name,
            otel.kind = kind
        );
        if span.set_parent(parent.clone()).is_err() {
            return Self::default(); // The exporting layer is not installed.
        }
        // Reading the context starts the span at once.
        let context = preset.apply(|| span.context());
        Self(Some(Arc::new(OpenSpan {
            _guard: span,
            context,
            start,
        })))
    }

    /// Ends the span with this length, whenever that is called. Jaeger warns of a span without a length, so it gets a microsecond.
    pub fn end_after(self, length: Duration) {
        let length = length.max(Duration::from_micros(1));
        if let Some(open) = &self.0 {
            open.context.span().end_with_timestamp(open.start + length);
        }
    }

    /// Whether the request is sampled.
    pub fn is_recording(&self) -> bool {
        self.0.is_some()
    }

    /// Sets an attribute. `names.rs` lists the keys.
    pub fn set_attribute(&self, key: &'static str, value: impl Into<Value>) {
        if let Some(open) = &self.0 {
            let attribute = KeyValue::new(key, limit_length(value.into()));
            open.context.span().set_attribute(attribute);
        }
    }

    /// Sets an integer. Numbers beyond the range of OTLP become the greatest integer.
    pub fn set_integer(&self, key: &'static str, number: impl TryInto<i64>) {
        self.set_attribute(key, number.try_into().unwrap_or(i64::MAX));
    }

    /// Names the claim that blocks this one, and links to its span `lock.hold` if it is sampled. `blocked_for` is `None`
    /// without a wait.
    pub fn set_blocker(&self, blocker: &ClaimSummary, blocked_for: Option<Duration>) {
        if !self.is_recording() {
            return;
        }
        if let Some(time) = blocked_for {
            self.set_attribute(names::LOCK_HOLDER_DURATION, time.as_secs_f64());
        }
        let info = &blocker.info;
        let app = info.app.as_deref();
        let mut app_names = app.into_iter().flat_map(|it| [&*it.service, &*it.program]);
        let service = app_names.find(|it| !it.is_empty());
        for (key, text) in [
            (names::LOCK_HOLDER_CLAIM_ID, info.claim_id.as_str()),
            (names::LOCK_HOLDER_IDENTITY, &blocker.identity),
            (names::LOCK_HOLDER_OWNER, info.owner.as_str()),
            (names::LOCK_HOLDER_SERVICE, service.unwrap_or_default()),
            (
                names::LOCK_HOLDER_CALL_SITE,
                app.map_or("", |app| &app.call_site),
            ),
        ] {
            if !text.is_empty() {
                self.set_attribute(key, text.to_owned());
            }
        }
        self.add_link(hold_span(&info.trace_id, info.claim_id.as_str()));
    }

    /// Links to a span, if there is one.
    pub fn add_link(&self, to: Option<SpanContext>) {
        if let (Some(open), Some(to)) = (&self.0, to) {
            open.context.span().add_link(to, Vec::new());
        }
    }

    /// Links to the span of another handle.
    pub fn link_span(&self, other: &Self) {
        self.add_link(other.span_context());
    }

    /// Marks a failure that the caller did not cause.
    pub fn set_error(&self, why: impl Into<String>) {
        if let Some(open) = &self.0 {
            open.context.span().set_status(Status::error(why.into()));
        }
    }

    /// The `traceparent` with which others create children of this span. If there is a `tracestate`, it follows after a space.
    pub fn traceparent(&self) -> Option<Arc<str>> {
        let context = self.span_context()?;
        let (trace, span) = (context.trace_id(), context.span_id());
        let state = context.trace_state().header();
        Some(format!("00-{trace}-{span}-01 {state}").trim_end().into())
    }

    pub fn span_id(&self) -> Option<[u8; 8]> {
        Some(self.span_context()?.span_id().to_bytes())
    }

    pub fn trace_id(&self) -> Option<String> {
        Some(self.span_context()?.trace_id().to_string())
    }

    fn span_context(&self) -> Option<SpanContext> {
        Some(self.0.as_ref()?.context.span().span_context().clone())
    }
}

fn limit_length(value: Value) -> Value {
    match (&value, TRACING.get()) {
        (Value::String(text), Some(tracing)) => tracing
            .limits
            .shortened(text.as_str())
            .map_or(value, Value::from),
        _ => value,
    }
}

/// The span of a claim in the cluster's queue. Its id is computed, so that others can link to it. Not from the claim id, because
/// an app can repeat its request, and a sidecar can queue a claim again.
pub fn wait_span(trace_id: &str, claim: ClaimRef) -> Option<SpanContext> {
    derived_span(
        "wait",
        trace_id,
        &format!("{}/{}", claim.session.0, claim.seq.0),
    )
}

/// The span of a claim that holds a lock. Its id is computed, so that others can link to it.
pub fn hold_span(trace_id: &str, claim_id: &str) -> Option<SpanContext> {
    derived_span("hold", trace_id, claim_id)
}

fn derived_span(kind: &str, trace_id: &str, claim_id: &str) -> Option<SpanContext> {
    let trace = TraceId::from_hex(trace_id)
        .ok()
        .filter(|id| *id != TraceId::INVALID)?;
    // FNV-1a (RFC 9923) distributes well, needs no key, and gives the same result in all versions of Sidelock.
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for part in [kind, trace_id, claim_id] {
        for byte in part.bytes().chain([0]) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    let span = SpanId::from(hash.max(1));
    Some(SpanContext::new(
        trace,
        span,
        TraceFlags::SAMPLED,
        true,
        TraceState::default(),
    ))
}

/// Parses a `traceparent` of W3C Trace Context. Returns `None` if it is invalid or not sampled.
fn sampled_context(traceparent: &str, tracestate: &str) -> Option<Context> {
    let span = propagation::parse_w3c(traceparent, tracestate);
    span.filter(SpanContext::is_sampled).map(remote_context)
}

fn remote_context(span: SpanContext) -> Context {
    Context::new().with_remote_span_context(span)
}

/// The two W3C headers in a [`SpanHandle::traceparent`].
pub fn split_traceparent(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

    #[test]
    fn only_sampled_contexts_are_accepted() {
        let is_accepted = |text: &str| sampled_context(text, "").is_some();
        assert!(is_accepted(&format!("00-{TRACE}-b7ad6b7169203331-01")));
        assert!(!is_accepted(&format!("00-{TRACE}-b7ad6b7169203331-00")));
        assert!(!is_accepted(&format!("00-{TRACE}-0000000000000000-01")));
        assert!(!is_accepted("00-0-0-01"));
        assert!(!is_accepted(""));
    }

    #[test]
    fn span_ids_depend_on_kind_trace_and_claim() {
        let one = hold_span(TRACE, "c1").expect("a trace id");
        assert_eq!(hold_span(TRACE, "c1"), Some(one.clone()));
        assert_ne!(derived_span("wait", TRACE, "c1"), Some(one.clone()));
        assert_ne!(hold_span(TRACE, "c2"), Some(one));
        assert_eq!(hold_span("", "c1"), None);
    }

    #[test]
    fn without_an_exporter_nothing_is_recorded() {
        let parent = format!("00-{TRACE}-b7ad6b7169203331-01");
        let span = SpanHandle::remote_child("x", Some(&parent), None);
        assert!(!span.is_recording() && !span.child("y", None).is_recording());
        assert_eq!(span.traceparent(), None);
    }
}
