//! The tables of metrics and attributes, from `src/telemetry/names.rs`.

use std::fmt::Write as _;

use sidelock::telemetry::names::{ATTRIBUTES, METRICS, Metric, MetricKind, ReportedBy};

#[test]
fn the_documentation_lists_all_metrics_and_attributes() {
    let parts = [("metrics", metrics()), ("attributes", attributes())];
    crate::page::assert_current("telemetry.md", &parts);
}

fn metrics() -> String {
    let tables = ["Sidecars and nodes", "Sidecars", "Nodes"].map(|title| {
        let metrics = METRICS.iter().filter(|metric| reporters(metric) == title);
        let rows: String = metrics.map(metric_row).collect();
        format!("### {title}\n\n| metric | kind | meaning |\n|---|---|---|\n{rows}")
    });
    tables.join("\n")
}

fn reporters(metric: &Metric) -> &'static str {
    match metric.reported_by {
        ReportedBy::Sidecar => "Sidecars",
        ReportedBy::Core => "Nodes",
        ReportedBy::Both => "Sidecars and nodes",
    }
}

fn metric_row(metric: &Metric) -> String {
    let (suffix, kind) = match metric.kind {
        MetricKind::Counter => ("_total", "counter"),
        MetricKind::Gauge => ("", "gauge"),
        MetricKind::Histogram => ("", "histogram"),
        MetricKind::HistogramWithExemplars => ("", "histogram with exemplars"),
    };
    let labels = match metric.labels {
        [] => String::new(),
        labels => format!("{{{}}}", labels.join(", ")),
    };
    let name = format!("`{}{suffix}{labels}`", metric.name);
    crate::page::row(&[&name, kind, metric.help])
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
