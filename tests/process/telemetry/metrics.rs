//! Sidecars and nodes report all listed metrics, to Prometheus and over OTLP.

use std::collections::BTreeSet;

use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use serde_json::json;
use sidelock::telemetry::names::{METRICS, ReportedBy};
use sidelock_testkit::cluster::wait::until;

use crate::collector::Collector;
use crate::processes::{Processes, waiting};

/// Reported only by clusters of several nodes, with certificates, with policies, or with Redis clients.
const NOT_REPORTED: &[&str] = &[
    "sidelock_wait_budget_exceeded",
    "sidelock_redis_commands",
    "sidelock_redis_refusals",
    "sidelock_raft_replica_lag_entries",
    "sidelock_certificate_valid_seconds",
];

fn reported(text: &str) -> BTreeSet<String> {
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    types
        .filter_map(|line| Some(line.split_once(' ')?.0.to_owned()))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sidecars_and_nodes_report_exactly_the_listed_metrics() {
    let mut processes = Processes::start(&[]).await;
    let url = processes.sidecar("pod").await;
    processes.claim(&url, "a", waiting("a", 0), "").await;
    let reporters = [
        (ReportedBy::Sidecar, format!("{url}/metrics")),
        (ReportedBy::Core, processes.cluster.url(1, "/metrics")),
    ];
    for (reporter, url) in reporters {
        let text = processes.text(&url).await;
        let metrics = METRICS
            .iter()
            .filter(|it| it.reported_by == reporter || it.reported_by == ReportedBy::Both);
        let names = metrics
            .map(|it| it.name)
            .filter(|name| !NOT_REPORTED.contains(name));
        let listed: BTreeSet<String> = names.map(str::to_owned).collect();
        assert_eq!(reported(&text), listed, "{reporter:?}");
        assert!(!text.contains("\"a\""), "a lock's name is a label: {text}");
        assert!(text.ends_with("# EOF\n"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_beyond_the_budget_count_while_their_policy_exists() {
    let mut processes = Processes::start(&[]).await;
    let url = processes.sidecar("pod").await;
    let counter = "sidelock_wait_budget_exceeded_total{policy=\"a\"}";
    let metrics = format!("{url}/metrics");
    let budget = json!({"wait_budget_ms": 100});
    processes.set_policy("a", Some(budget)).await;
    processes
        .text_when(&metrics, |text| text.contains(counter))
        .await;
    processes.claim(&url, "holds", waiting("a", 0), "").await;
    let mut durable = waiting("a", 200);
    durable["durable"] = true.into();
    for (id, body) in [("waits", waiting("a", 200)), ("durable", durable)] {
        let (status, problem) = processes.claim(&url, id, body, "").await;
        assert_eq!(status, 409, "{problem}");
    }
    processes
        .text_when(&metrics, |text| text.contains(&format!("{counter} 2\n")))
        .await;
    processes.set_policy("a", None).await;
    processes
        .text_when(&metrics, |text| !text.contains(counter))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_times_have_trace_ids_as_exemplars() {
    let (collector, at) = Collector::start().await;
    let env = [
        ("OTEL_METRICS_EXPORTER", "otlp"),
        ("OTEL_EXPORTER_OTLP_METRICS_PROTOCOL", "grpc"),
        ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", at.grpc.as_str()),
        ("OTEL_METRIC_EXPORT_INTERVAL", "200"),
    ];
    let mut processes = Processes::start(&env).await;
    let url = processes.sidecar("pod").await;
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    processes.claim(&url, "holds", waiting("a", 0), "").await;
    let (waiter, _) = tokio::join!(
        processes.claim(&url, "waits", waiting("a", 20_000), trace),
        async {
            until("a waiter", async || {
                let lock = processes
                    .get(&format!("{url}/v1/locks/a"))
                    .await
                    .expect("a lock");
                (lock["queue_length"] == 1).then_some(())
            })
            .await;
            processes.release(&url, "holds").await
        }
    );
    assert_eq!(waiter.0, 201);
    let has_wait = |text: &str| text.contains("sidelock_wait_seconds_count 1");
    let text = processes
        .text_when(&format!("{url}/metrics"), has_wait)
        .await;
    assert!(
        text.contains("# {trace_id=\"0af7651916cd43dd8448eb211c80319c\"}"),
        "{text}"
    );
    for url in [
        format!("{url}/metrics"),
        processes.cluster.url(1, "/metrics"),
    ] {
        for (accept, media_type, counter) in [
            (
                "text/plain",
                "text/plain; version=0.0.4",
                "sidelock_panics_total",
            ),
            ("*/*", "application/openmetrics-text", "sidelock_panics"),
        ] {
            let (content_type, text) = processes.negotiate(&url, accept).await;
            assert!(content_type.starts_with(media_type), "{content_type}");
            assert!(reported(&text).contains(counter), "{text}");
            assert!(!text.contains("trace_id"), "{text}");
            assert_eq!(text.ends_with("# EOF\n"), accept == "*/*");
        }
    }
    let points = collector
        .until("the wait", |collector| {
            let wait = collector.metric("sidelock-sidecar", "sidelock_wait_seconds")?;
            let Some(Data::Histogram(histogram)) = wait.data else {
                panic!("{wait:?}");
            };
            histogram
                .data_points
                .first()
                .filter(|point| point.count == 1)
                .cloned()
        })
        .await;
    assert_eq!(
        points.bucket_counts.iter().sum::<u64>(),
        1,
        "each bucket alone"
    );
    assert_eq!(points.bucket_counts.len(), points.explicit_bounds.len() + 1);
    assert_eq!(points.exemplars.len(), 1);
    assert_eq!(points.exemplars[0].trace_id[..2], [0x0a, 0xf7]);
    let grants = collector
        .metric("sidelock-sidecar", "sidelock_grants")
        .expect("grants");
    let Some(Data::Sum(grants)) = grants.data else {
        panic!("{grants:?}");
    };
    assert!(grants.is_monotonic);
    assert_eq!(grants.data_points[0].value, Some(Value::AsDouble(2.0)));
    collector
        .until("a metric of the node", |collector| {
            collector.metric("sidelock-core", "sidelock_log_syncs")
        })
        .await;
}
