//! The registry of metrics. Each metric must be listed in `names.rs`.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::prometheus_protobuf::{self, prometheus_data_model::MetricFamily};
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::exemplar::HistogramWithExemplars;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{self, Metric};

use crate::logging::{output, panics};
use crate::names;
use crate::otlp::{otlp_failure, variables};
use sidelock_platform::clock::system_time;

/// Upper bounds of the buckets for times, in seconds: from a local grant to a very long wait.
const SECONDS_BUCKETS: [f64; 18] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 60.0, 600.0,
];
/// Upper bounds of the buckets for batch sizes.
const SIZE_BUCKETS: [f64; 13] = [
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0,
];

static HAS_EXEMPLARS: LazyLock<bool> = LazyLock::new(|| {
    variables::read_valid::<String>("OTEL_METRICS_EXEMPLAR_FILTER")
        .is_none_or(|it| it != "always_off")
});

pub type IntegerGauge = Gauge<u64, AtomicU64>;
pub type FloatGauge = Gauge<f64, AtomicU64>;

/// The label `state` of claims.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct ClaimStateLabels {
    pub(crate) state: &'static str,
}

/// A gauge that is missing from the output while it has no value.
#[derive(Debug, Clone, Default)]
pub struct OptionalGauge(Family<Vec<(String, String)>, FloatGauge>);

impl OptionalGauge {
    pub fn set(&self, value: Option<f64>) {
        match value {
            Some(value) => drop(self.0.get_or_create(&Vec::new()).set(value)),
            None => self.0.clear(),
        }
    }
}

/// The label of exemplars.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct TraceLabel {
    trace_id: String,
}

/// A histogram of times. Each bucket has the trace id of one observation.
pub struct TracedHistogram(HistogramWithExemplars<TraceLabel>);

impl TracedHistogram {
    /// `trace_id` must name an exported trace, or be empty.
    pub fn observe(&self, took: std::time::Duration, trace_id: &str) {
        let trace = (!trace_id.is_empty() && *HAS_EXEMPLARS).then(|| TraceLabel {
            trace_id: trace_id.to_owned(),
        });
        let time = trace.is_some().then(system_time);
        self.0.observe(took.as_secs_f64(), trace, time);
    }
}

/// All metrics of a server.
#[derive(Debug, Default)]
pub struct Registry {
    metrics: registry::Registry,
    /// The counters of the whole process are copied here for each scrape.
    panics: Counter,
    dropped_lines: Counter,
    export_failures: Counter,
}

impl Registry {
    /// Registers a metric with the help text of `names.rs`.
    pub fn register<M: Metric + Clone>(&mut self, name: &str, metric: M) -> M {
        let listed = names::metric_named(name);
        self.metrics
            .register(listed.name, listed.help, metric.clone());
        metric
    }

    pub fn optional_gauge(&mut self, name: &str) -> OptionalGauge {
        OptionalGauge(self.register(name, Family::default()))
    }

    pub fn seconds_histogram(&mut self, name: &str) -> Histogram {
        self.register(name, Histogram::new(SECONDS_BUCKETS))
    }

    pub fn traced_histogram(&mut self, name: &str) -> TracedHistogram {
        let histogram = HistogramWithExemplars::new(SECONDS_BUCKETS.into_iter());
        TracedHistogram(self.register(name, histogram))
    }

    pub fn size_histogram(&mut self, name: &str) -> Histogram {
        self.register(name, Histogram::new(SIZE_BUCKETS))
    }

    /// Registers the metrics that every server has: its version, its panics, and its lost log lines and exports.
    pub fn register_process(&mut self) {
        let panics = self.panics.clone();
        self.register("sidelock_panics", panics);
        let dropped_lines = self.dropped_lines.clone();
        self.register("sidelock_log_lines_dropped", dropped_lines);
        let export_failures = self.export_failures.clone();
        self.register("sidelock_export_failures", export_failures);
        let info: Family<VersionLabels, IntegerGauge> =
            self.register("sidelock_build_info", Family::default());
        let version = env!("CARGO_PKG_VERSION");
        info.get_or_create(&VersionLabels { version }).set(1);
    }

    /// The metrics in the OpenMetrics text format.
    pub fn encode_text(&self) -> String {
        let mut out = String::new();
        text::encode(&mut out, self.refresh()).expect("writing to a String cannot fail");
        out
    }

    /// The metrics for the conversion to OTLP.
    pub fn encode_protobuf(&self) -> Vec<MetricFamily> {
        prometheus_protobuf::encode(self.refresh()).expect("encoding in memory cannot fail")
    }

    fn refresh(&self) -> &registry::Registry {
        let panics = panics::count();
        self.panics.inner().store(panics, Ordering::Relaxed);
        let dropped = output::dropped_lines();
        self.dropped_lines.inner().store(dropped, Ordering::Relaxed);
        let failures = otlp_failure::count();
        self.export_failures
            .inner()
            .store(failures, Ordering::Relaxed);
        &self.metrics
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct VersionLabels {
    version: &'static str,
}
