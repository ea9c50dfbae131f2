//! Chooses the ids and the start time of a span. Neither `tracing-opentelemetry` nor the SDK offers another way.

use std::cell::Cell;
use std::time::SystemTime;

use opentelemetry::Context;
use opentelemetry::trace::{SpanBuilder, SpanId, TraceId, Tracer};
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator, SdkTracer, Span};

thread_local! {
    static PRESET: Cell<Preset> = const { Cell::new(Preset { trace: None, span: None, start: None }) };
}

/// The defaults are random ids and the current time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Preset {
    pub(crate) trace: Option<TraceId>,
    pub(crate) span: Option<SpanId>,
    pub(crate) start: Option<SystemTime>,
}

impl Preset {
    pub(crate) fn with_span_id(span: Option<SpanId>) -> Self {
        Self {
            span,
            ..Self::default()
        }
    }

    pub(crate) fn apply<R>(self, start_span: impl FnOnce() -> R) -> R {
        PRESET.set(self);
        let started = start_span();
        PRESET.set(Self::default());
        started
    }
}

#[derive(Debug, Default)]
pub(crate) struct PresetIdGenerator(RandomIdGenerator);

impl IdGenerator for PresetIdGenerator {
    fn new_trace_id(&self) -> TraceId {
        PRESET.get().trace.unwrap_or_else(|| self.0.new_trace_id())
    }

    fn new_span_id(&self) -> SpanId {
        PRESET.get().span.unwrap_or_else(|| self.0.new_span_id())
    }
}

pub(crate) struct PresetTracer(pub(crate) SdkTracer);

impl Tracer for PresetTracer {
    type Span = Span;

    fn build_with_context(&self, mut builder: SpanBuilder, parent: &Context) -> Span {
        builder.start_time = PRESET.get().start.or(builder.start_time);
        self.0.build_with_context(builder, parent)
    }
}
