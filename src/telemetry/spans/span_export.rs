//! Builds the sampler and the exporter of spans from the environment. The SDK would read some of the variables itself,
//! but it takes keywords only in lower case, and accepts sizes with which it exports nothing.

use std::fmt;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{
    self, BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, SpanData,
};
use parking_lot::Mutex;
use tokio::runtime::{self, Runtime};
use tokio_util::sync::CancellationToken;

use super::span_presets::PresetIdGenerator;
use crate::otlp::attribute_limits::AttributeLimits;
use crate::otlp::otlp_config::{BatchLimits, Protocol, Signal};
use crate::otlp::otlp_failure;
use crate::otlp::otlp_sender::{Delivery, OtlpSender};
use crate::otlp::variables::{read_millis, read_valid};

/// How long a batch of spans is retried: enough for a collector to restart. The sender limits each single attempt.
const RETRY_PERIOD: Duration = Duration::from_secs(60);
const LINK_COUNT_DEFAULT: u32 = 128;
const BATCH_DEFAULTS: BatchLimits = BatchLimits {
    queue_size: 2_048,
    batch_size: 512,
    delay: Duration::from_secs(5),
};

pub(crate) fn sampler() -> Sampler {
    let name = read_valid::<String>("OTEL_TRACES_SAMPLER");
    let name = name.as_deref().unwrap_or("parentbased_always_on");
    let root = match name.trim_start_matches("parentbased_") {
        "always_off" => Sampler::AlwaysOff,
        "traceidratio" => {
            Sampler::TraceIdRatioBased(read_valid("OTEL_TRACES_SAMPLER_ARG").unwrap_or(1.0))
        }
        _ => Sampler::AlwaysOn,
    };
    match name.starts_with("parentbased_") {
        true => Sampler::ParentBased(Box::new(root)),
        false => root,
    }
}

pub(crate) fn provider(
    protocol: Protocol,
    resource: &Resource,
) -> Result<SdkTracerProvider, String> {
    let limits = BATCH_DEFAULTS.with_variables("OTEL_BSP");
    let batches = BatchConfigBuilder::default()
        .with_max_queue_size(limits.queue_size)
        .with_max_export_batch_size(limits.batch_size)
        .with_scheduled_delay(limits.delay);
    let processor = BatchSpanProcessor::builder(SpanSender::new(protocol, resource)?)
        .with_batch_config(batches.build());
    Ok(SdkTracerProvider::builder()
        .with_span_processor(processor.build())
        .with_id_generator(PresetIdGenerator::default())
        // The sampler has decided before a span is created.
        .with_sampler(Sampler::AlwaysOn)
        .with_max_attributes_per_span(AttributeLimits::of_spans().count)
        .with_max_links_per_span(
            read_valid("OTEL_SPAN_LINK_COUNT_LIMIT").unwrap_or(LINK_COUNT_DEFAULT),
        )
        .with_resource(resource.clone())
        .build())
}

/// Sends the batches of the SDK's thread, and blocks that thread meanwhile.
struct SpanSender {
    sender: Mutex<OtlpSender>,
    resource: ResourceAttributesWithSchema,
    retry_period: Duration,
    /// Runs the connection, so that megabytes of spans take no time from a thread that serves.
    runtime: Runtime,
}

impl SpanSender {
    fn new(protocol: Protocol, resource: &Resource) -> Result<Self, String> {
        let mut builder = runtime::Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("spans").enable_all();
        let runtime = builder.build().map_err(|error| error.to_string())?;
        let _guard = runtime.enter();
        Ok(Self {
            sender: Mutex::new(OtlpSender::new(Signal::Traces, protocol)?),
            resource: resource.into(),
            retry_period: read_millis("OTEL_BSP_EXPORT_TIMEOUT").unwrap_or(RETRY_PERIOD),
            runtime,
        })
    }
}

impl trace::SpanExporter for SpanSender {
    /// Fails only if the time is up. The sender logs and counts all other failures.
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let resource_spans = group_spans_by_resource_and_scope(batch, &self.resource);
        let request = ExportTraceServiceRequest { resource_spans };
        // At the exit, the SDK limits the wait for this thread.
        let never = CancellationToken::new();
        let sender = &mut *self.sender.lock();
        let send = async { while sender.send(request.clone(), &never).await == Delivery::Retry {} };
        let _guard = self.runtime.enter();
        let send = tokio::time::timeout(self.retry_period, send);
        self.runtime.block_on(send).map_err(|_elapsed| {
            otlp_failure::record();
            OTelSdkError::Timeout(self.retry_period)
        })
    }
}

/// Without the fields, because the headers may be secrets.
impl fmt::Debug for SpanSender {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("SpanSender")
    }
}
