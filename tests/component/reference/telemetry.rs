//! The tables of metrics and attributes, from `src/telemetry/names.rs`.

use std::fmt::Write as _;

use sidelock::telemetry::names::{ATTRIBUTES, METRICS, MetricKind, ReportedBy};

#[test]
fn the_documentation_lists_all_metrics_and_attributes() {
    let parts = [("metrics", metrics()), ("attributes", attributes())];
    crate::page::assert_current("telemetry.md", &parts);
}

fn metrics() -> String {
    let mut table = "| metric | kind | of | labels | meaning |\n|---|---|---|---|---|\n".to_owned();
    for metric in METRICS {
        let (suffix, kind) = match metric.kind {
            MetricKind::Counter => ("_total", "counter"),
            MetricKind::Gauge => ("", "gauge"),
            MetricKind::Histogram => ("", "histogram"),
            MetricKind::HistogramWithExemplars => ("", "histogram with exemplars"),
        };
        let reporter = match metric.reported_by {
            ReportedBy::Sidecar => "sidecar",
            ReportedBy::Core => "core",
            ReportedBy::Both => "both",
        };
        let labels: Vec<String> = metric
            .labels
            .iter()
            .map(|label| format!("`{label}`"))
            .collect();
        writeln!(
            table,
            "| `{}{suffix}` | {kind} | {reporter} | {} | {} |",
            metric.name,
            labels.join(", "),
            metric.help
        )
        .expect("a string takes all");
    }
    table
}

fn attributes() -> String {
    let mut table = "| attribute | type | spans | meaning |\n|---|---|---|---|\n".to_owned();
    for it in ATTRIBUTES {
        writeln!(
            table,
            "| `{}` | {} | {} | {} |",
            it.name, it.kind, it.spans, it.help
        )
        .expect("a string takes all");
    }
    table
}
