//! Reads the caller's trace from the headers of a request: W3C Trace Context or Zipkin's B3, as `OTEL_PROPAGATORS` selects.
//! OpenTelemetry has its B3 propagator only in a deprecated crate.

use std::sync::LazyLock;

use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState};
use opentelemetry_sdk::propagation::TraceContextPropagator;

use crate::otlp::variables::read_variable;

/// W3C asks to pass on at least this much. Each traced operation carries it to the cluster.
const TRACESTATE_BYTES_MAX: usize = 512;

type Propagator = fn(&dyn Extractor) -> Option<CallerTrace>;

static PROPAGATORS: LazyLock<Vec<Propagator>> = LazyLock::new(|| {
    let names = read_variable("OTEL_PROPAGATORS").unwrap_or_else(|| "tracecontext".to_owned());
    let mut propagators: Vec<Propagator> = Vec::new();
    for name in names.to_lowercase().split(',').map(str::trim) {
        match name {
            "tracecontext" => propagators.push(extract_w3c),
            // The two differ only in what they write. Both read both forms.
            "b3" | "b3multi" => propagators.push(extract_b3),
            "baggage" | "none" | "" => {}
            ignored => tracing::warn!(
                ignored,
                "OTEL_PROPAGATORS supports only tracecontext, b3 and b3multi"
            ),
        }
    }
    propagators
});

#[derive(Debug)]
pub(crate) struct CallerTrace {
    /// Invalid if the caller has sent only a sampling decision.
    pub(crate) span: SpanContext,
    /// B3 can leave the sampling decision to the receiver.
    pub(crate) is_decided: bool,
}

/// Logs unsupported names now, and not at the first request.
pub(crate) fn check_configuration() {
    LazyLock::force(&PROPAGATORS);
}

/// As in the SDKs, the last propagator that finds its headers wins.
pub(crate) fn extract(headers: &dyn Extractor) -> Option<CallerTrace> {
    let found = PROPAGATORS.iter().filter_map(|extract| extract(headers));
    // Meshes send one trace in both formats, and only W3C has its state.
    found.reduce(|earlier, later| {
        let is_same = earlier.span.trace_id() == later.span.trace_id();
        match !later.span.is_valid() || is_same && !earlier.span.trace_state().header().is_empty() {
            true => earlier,
            false => later,
        }
    })
}

/// The caller's span, sampled or not.
pub fn caller_span(headers: &dyn Extractor) -> Option<SpanContext> {
    Some(extract(headers)?.span).filter(SpanContext::is_valid)
}

fn extract_w3c(headers: &dyn Extractor) -> Option<CallerTrace> {
    let traceparent = headers.get("traceparent")?;
    let tracestate = headers.get_all("tracestate").unwrap_or_default().join(",");
    Some(CallerTrace {
        span: parse_w3c(traceparent, &tracestate)?,
        is_decided: true,
    })
}

pub(crate) fn parse_w3c(traceparent: &str, tracestate: &str) -> Option<SpanContext> {
    // The SDK would accept ids that are too short.
    let lengths = traceparent.split('-').take(4).map(str::len);
    if !lengths.eq([2, 32, 16, 2]) {
        return None;
    }
    let headers = W3cHeaders {
        traceparent,
        tracestate: &shorten(tracestate),
    };
    let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &headers);
    Some(context.span().span_context().clone()).filter(SpanContext::is_valid)
}

/// Keeps the entries that fit, without the optional white space.
fn shorten(tracestate: &str) -> String {
    let mut kept = String::new();
    for entry in tracestate.split(',').map(str::trim) {
        if !entry.is_empty() && kept.len() + entry.len() <= TRACESTATE_BYTES_MAX {
            kept.extend([entry, ","]);
        }
    }
    kept.pop();
    kept
}

struct W3cHeaders<'a> {
    traceparent: &'a str,
    tracestate: &'a str,
}

impl Extractor for W3cHeaders<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        match key {
            "traceparent" => Some(self.traceparent),
            "tracestate" => Some(self.tracestate).filter(|text| !text.is_empty()),
            _ => None,
        }
    }

    fn keys(&self) -> Vec<&str> {
        vec!["traceparent", "tracestate"]
    }
}

fn extract_b3(headers: &dyn Extractor) -> Option<CallerTrace> {
    let single = headers.get("b3").and_then(|text| {
        let mut parts = text.split('-');
        match parts.next().zip(parts.next()) {
            None => parse_b3(None, Some(text)),
            ids => parse_b3(ids, parts.next()),
        }
    });
    single.or_else(|| {
        let ids = headers.get("x-b3-traceid").zip(headers.get("x-b3-spanid"));
        let debug = headers.get("x-b3-flags").filter(|flags| *flags == "1");
        parse_b3(ids, debug.or(headers.get("x-b3-sampled")))
    })
}

fn parse_b3(ids: Option<(&str, &str)>, sampling: Option<&str>) -> Option<CallerTrace> {
    let flags = match sampling {
        Some("1" | "d" | "true") => TraceFlags::SAMPLED,
        Some("0" | "false") => TraceFlags::NOT_SAMPLED,
        None if ids.is_some() => TraceFlags::NOT_SAMPLED,
        _ => return None,
    };
    let (trace, span) = match ids {
        None => (TraceId::INVALID, SpanId::INVALID),
        Some((trace, span)) if matches!((trace.len(), span.len()), (16 | 32, 16)) => {
            (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?)
        }
        Some(_) => return None,
    };
    Some(CallerTrace {
        span: SpanContext::new(trace, span, flags, true, TraceState::NONE),
        is_decided: sampling.is_some(),
    })
}
