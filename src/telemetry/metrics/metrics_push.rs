//! Sends metrics to an OTLP collector. The numbers come from the same registry that Prometheus scrapes.

use std::pin::Pin;
use std::sync::Arc;

use opentelemetry::trace::TraceId;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::metrics::v1::exemplar::Value as ExemplarNumber;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value as Number;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Exemplar, Gauge, Histogram, HistogramDataPoint, Metric,
    NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use prometheus_client::encoding::prometheus_protobuf::prometheus_data_model as prom;
use tokio_util::sync::CancellationToken;

use crate::otlp::exit_flush;
use crate::otlp::otlp_config::{self, Signal};
use crate::otlp::otlp_sender::{Delivery, OtlpSender, resource, scope, text_attribute};
use sidelock_platform::clock::unix_nanos;

/// Reads the current metrics.
pub type ReadMetrics = Arc<dyn Fn() -> Vec<prom::MetricFamily> + Send + Sync>;

/// Sends the metrics at each interval, and once more when this future is dropped. Returns at once if the environment names no
/// collector. `name` is the command.
// Boxed, so that the exporter is compiled once, in this crate.
#[inline(never)]
pub fn run(name: &'static str, read: ReadMetrics) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(async move {
        if let Some(sender) = OtlpSender::from_environment(Signal::Metrics) {
            exit_flush::run_exporter(|stopping| push(sender, resource(name), read, stopping)).await;
        }
    })
}

async fn push(
    mut sender: OtlpSender,
    resource: Resource,
    read: ReadMetrics,
    stopping: CancellationToken,
) {
    let start = unix_nanos();
    let mut ticks = tokio::time::interval(otlp_config::metrics_interval());
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks.tick().await; // The first tick comes at once.
    let mut is_last = false;
    while !is_last {
        stopping.run_until_cancelled(ticks.tick()).await;
        // The values are cumulative, so a retry sends the newest ones.
        loop {
            is_last = stopping.is_cancelled();
            let request = export_request(&resource, &read(), start, unix_nanos());
            if sender.send(request, &stopping).await != Delivery::Retry {
                break;
            }
        }
    }
}

/// Converts the metrics to OTLP. Counters become monotonic sums since `start`.
fn export_request(
    resource: &Resource,
    metrics: &[prom::MetricFamily],
    start: u64,
    now: u64,
) -> ExportMetricsServiceRequest {
    let metrics = metrics
        .iter()
        .filter_map(|family| otlp_metric(family, start, now));
    ExportMetricsServiceRequest {
        resource_metrics: vec![ResourceMetrics {
            resource: Some(resource.clone()),
            scope_metrics: vec![ScopeMetrics {
                scope: Some(scope()),
                metrics: metrics.collect(),
                ..ScopeMetrics::default()
            }],
            ..ResourceMetrics::default()
        }],
    }
}

fn otlp_metric(family: &prom::MetricFamily, start: u64, now: u64) -> Option<Metric> {
    let points = |value: fn(&prom::Metric) -> Option<f64>| {
        let all = family.metric.iter();
        let all =
            all.filter_map(|it| Some(number_point(otlp_attributes(it), value(it)?, start, now)));
        all.collect()
    };
    let cumulative = AggregationTemporality::Cumulative.into();
    let data = match prom::MetricType::try_from(family.r#type).ok()? {
        prom::MetricType::Counter => Data::Sum(Sum {
            data_points: points(|it| Some(it.counter.as_ref()?.value)),
            aggregation_temporality: cumulative,
            is_monotonic: true,
        }),
        prom::MetricType::Histogram => Data::Histogram(Histogram {
            data_points: family
                .metric
                .iter()
                .filter_map(|it| {
                    Some(histogram_point(
                        otlp_attributes(it),
                        it.histogram.as_ref()?,
                        start,
                        now,
                    ))
                })
                .collect(),
            aggregation_temporality: cumulative,
        }),
        prom::MetricType::Gauge => Data::Gauge(Gauge {
            data_points: points(|it| Some(it.gauge.as_ref()?.value)),
        }),
        prom::MetricType::Summary
        | prom::MetricType::Untyped
        | prom::MetricType::GaugeHistogram => {
            return None; // Sidelock has none of these.
        }
    };
    let name = family.name.as_str();
    Some(Metric {
        // OpenTelemetry names have no suffix.
        name: name.strip_suffix("_total").unwrap_or(name).to_owned(),
        description: family.help.clone(),
        data: Some(data),
        ..Metric::default()
    })
}

fn otlp_attributes(metric: &prom::Metric) -> Vec<KeyValue> {
    let labels = metric.label.iter();
    labels
        .map(|label| text_attribute(&label.name, &label.value))
        .collect()
}

fn number_point(attributes: Vec<KeyValue>, value: f64, start: u64, now: u64) -> NumberDataPoint {
    NumberDataPoint {
        attributes,
        start_time_unix_nano: start,
        time_unix_nano: now,
        value: Some(Number::AsDouble(value)),
        ..NumberDataPoint::default()
    }
}

fn histogram_point(
    attributes: Vec<KeyValue>,
    histogram: &prom::Histogram,
    start: u64,
    now: u64,
) -> HistogramDataPoint {
    let bounds = histogram.bucket.iter().map(|bucket| bucket.upper_bound);
    // Prometheus counts all values up to a bound, OTLP only those between two bounds.
    let mut below = 0;
    let counts = histogram.bucket.iter().map(|bucket| {
        let own = bucket.cumulative_count - below;
        below = bucket.cumulative_count;
        own
    });
    let exemplars = histogram.bucket.iter().filter_map(|bucket| {
        let exemplar = bucket.exemplar.as_ref()?;
        let trace = exemplar
            .label
            .iter()
            .find(|label| label.name == "trace_id")?;
        let time = exemplar.timestamp?;
        let nanos = i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos);
        Some(Exemplar {
            time_unix_nano: nanos.try_into().ok()?,
            trace_id: TraceId::from_hex(&trace.value).ok()?.to_bytes().into(),
            value: Some(ExemplarNumber::AsDouble(exemplar.value)),
            ..Exemplar::default()
        })
    });
    HistogramDataPoint {
        attributes,
        start_time_unix_nano: start,
        time_unix_nano: now,
        count: histogram.sample_count,
        sum: Some(histogram.sample_sum),
        explicit_bounds: bounds.filter(|bound| bound.is_finite()).collect(),
        bucket_counts: counts.collect(),
        exemplars: exemplars.collect(),
        ..HistogramDataPoint::default()
    }
}
