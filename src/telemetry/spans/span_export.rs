//! Builds the sampler and the SDK's exporter of spans from the environment. The SDK would read some of the variables itself,
//! but it takes keywords only in lower case, and accepts sizes with which it exports nothing.

use std::time::Duration;

use opentelemetry_otlp::{
    RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig, WithTonicConfig,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    self, BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, SpanData,
};

use super::span_presets::PresetIdGenerator;
use crate::otlp::attribute_limits::AttributeLimits;
use crate::otlp::otlp_config::{BatchLimits, Protocol, Signal};
use crate::otlp::otlp_failure;
use crate::otlp::otlp_sender::{BACKOFF_MAX, BACKOFF_MIN};
use crate::otlp::otlp_transport::Destination;
use crate::otlp::variables::{read_millis, read_valid};

/// How long a batch of spans is retried: enough for a collector to restart. The connection limits each single attempt.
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
    let processor = BatchSpanProcessor::builder(CountingExporter(exporter(protocol)?))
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

fn exporter(protocol: Protocol) -> Result<SpanExporter, String> {
    let retry_period = read_millis("OTEL_BSP_EXPORT_TIMEOUT").unwrap_or(RETRY_PERIOD);
    let destination = Destination::from_environment(Signal::Traces, protocol)?;
    let retries = RetryPolicy::default()
        .with_max_retries(usize::MAX)
        .with_initial_delay(BACKOFF_MIN)
        .with_max_delay(BACKOFF_MAX);
    let exporter = match protocol {
        Protocol::Grpc => SpanExporter::builder()
            .with_tonic()
            .with_retry_policy(retries)
            .with_timeout(retry_period)
            .with_channel(destination.grpc_channel()?)
            .build(),
        Protocol::HttpProtobuf => SpanExporter::builder()
            .with_http()
            .with_retry_policy(retries)
            .with_timeout(retry_period)
            .with_http_client(destination.blocking_http_client()?)
            .build(),
    };
    exporter.map_err(|error| error.to_string())
}

/// The SDK only logs a batch that it has given up.
#[derive(Debug)]
struct CountingExporter(SpanExporter);

impl trace::SpanExporter for CountingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let exported = self.0.export(batch).await;
        exported.inspect_err(|_| otlp_failure::record())
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}
