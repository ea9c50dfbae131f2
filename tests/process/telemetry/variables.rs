//! Each `OTEL_` variable of the specification is honoured, or named in a warning at the start.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::{HeaderMap, Uri};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use serde_json::{Value, json};
use sidelock::telemetry::names;
use sidelock_testkit::cluster::wait::{in_time, until};

use crate::collector::{Collector, text};
use crate::processes::{Processes, waiting};

const SAMPLED: &str = "00-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa-1111111111111111-01";
const SECRET: &str = "hush-hush";

/// The name after `OTEL_`, a value that is honoured, and one that is not. An empty value counts as not set. A `*` stands for
/// each signal, and for none. `tls.rs` and `propagation.rs` have the errors of files and propagators.
#[rustfmt::skip]
const VARIABLES: &[(&str, &str, &str)] = &[
    ("SDK_DISABLED", "False", "1"),
    ("ENTITIES", "", SECRET),
    ("RESOURCE_ATTRIBUTES", "team=shop", SECRET),
    ("SERVICE_NAME", "sidelock-core", ""),
    ("LOG_LEVEL", "", "debug"),
    ("PROPAGATORS", "tracecontext,baggage", ""),
    ("TRACES_SAMPLER", "ParentBased_TraceIdRatio", "jaeger_remote"),
    ("TRACES_SAMPLER_ARG", "0", "1%"),
    ("BSP_SCHEDULE_DELAY", "50", "5s"),
    ("BSP_EXPORT_TIMEOUT", "60000", "-1"),
    ("BSP_MAX_QUEUE_SIZE", "500", "99999999999"),
    ("BSP_MAX_EXPORT_BATCH_SIZE", "2", "0"),
    ("BLRP_SCHEDULE_DELAY", "50", "1s"),
    ("BLRP_EXPORT_TIMEOUT", "60000", "-1"),
    ("BLRP_MAX_QUEUE_SIZE", "500", "0"),
    ("BLRP_MAX_EXPORT_BATCH_SIZE", "2", "0"),
    ("ATTRIBUTE_VALUE_LENGTH_LIMIT", "4", "-1"),
    ("ATTRIBUTE_COUNT_LIMIT", "5", "-1"),
    ("SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT", "3", "-1"),
    ("SPAN_ATTRIBUTE_COUNT_LIMIT", "", "-1"),
    ("SPAN_EVENT_COUNT_LIMIT", "0", "-1"),
    ("SPAN_LINK_COUNT_LIMIT", "0", "-1"),
    ("EVENT_ATTRIBUTE_COUNT_LIMIT", "0", "-1"),
    ("LINK_ATTRIBUTE_COUNT_LIMIT", "0", "-1"),
    ("LOGRECORD_ATTRIBUTE_VALUE_LENGTH_LIMIT", "", "-1"),
    ("LOGRECORD_ATTRIBUTE_COUNT_LIMIT", "6", "-1"),
    ("EXPORTER_ZIPKIN_ENDPOINT", "", SECRET),
    ("EXPORTER_ZIPKIN_TIMEOUT", "", "1000"),
    ("EXPORTER_PROMETHEUS_HOST", "", "localhost"),
    ("EXPORTER_PROMETHEUS_PORT", "", "9464"),
    ("TRACES_EXPORTER", "OTLP", "zipkin"),
    ("METRICS_EXPORTER", "otlp", "prometheus"),
    ("LOGS_EXPORTER", "otlp", SECRET),
    ("METRICS_EXEMPLAR_FILTER", "always_off", "always_on"),
    ("METRIC_EXPORT_INTERVAL", "200", "1m"),
    ("METRIC_EXPORT_TIMEOUT", "60000", "1m"),
    ("CONFIG_FILE", "", "otel.yaml"),
    ("EXPERIMENTAL_CONFIG_FILE", "", "otel.yaml"),
    ("EXPORTER_OTLP_*INSECURE", "true", "yes"),
    ("EXPORTER_OTLP_SPAN_INSECURE", "", "true"),
    ("EXPORTER_OTLP_METRIC_INSECURE", "", "true"),
    ("EXPORTER_OTLP_*CERTIFICATE", "ca.pem", ""),
    ("EXPORTER_OTLP_*CLIENT_CERTIFICATE", "client.pem", ""),
    ("EXPORTER_OTLP_*CLIENT_KEY", "key.pem", ""),
    ("EXPORTER_OTLP_*HEADERS", "key=value", SECRET),
    ("EXPORTER_OTLP_*COMPRESSION", "None", "zstd"),
    ("EXPORTER_OTLP_*TIMEOUT", "60000", "10s"),
    ("EXPORTER_OTLP_*PROTOCOL", "HTTP/protobuf", "http/json"),
    ("EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "Cumulative", "delta"),
    ("EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", "explicit_bucket_histogram", "base2_exponential_bucket_histogram"),
];

type Environment = BTreeSet<(String, &'static str)>;

fn environment(is_honoured: bool) -> Environment {
    let rows = VARIABLES.iter().flat_map(|&(name, honoured, other)| {
        let value = if is_honoured { honoured } else { other };
        ["", "TRACES_", "METRICS_", "LOGS_"]
            .map(|signal| (format!("OTEL_{}", name.replace('*', signal)), value))
    });
    rows.collect()
}

async fn start(variables: &Environment) -> (Collector, Processes) {
    let (collector, at) = Collector::start().await;
    let mut env = vec![("OTEL_EXPORTER_OTLP_ENDPOINT", at.http.as_str())];
    env.extend(
        variables
            .iter()
            .map(|(name, value)| (name.as_str(), *value)),
    );
    (collector, Processes::start(&env).await)
}

fn named_in_warnings(log: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in log.lines().flat_map(serde_json::from_str::<Value>) {
        if let Some(list) = line["variables"].as_str() {
            assert_eq!(line["level"], "WARN");
            names.extend(list.split(", ").map(str::to_owned));
        }
    }
    names
}

/// One claim waits for another.
async fn contend(processes: &Processes, url: &str) {
    let queued = json!({"lock": "orders/42", "ttl_ms": 60_000, "queue": true});
    for (id, body, status) in [
        ("holds", waiting("orders/42", 20_000), 201),
        ("waits", queued, 202),
    ] {
        assert_eq!(processes.claim(url, id, body, SAMPLED).await.0, status);
    }
    processes.release(url, "holds").await;
    let has_waited = |text: &str| text.contains("sidelock_wait_seconds_count 1");
    processes
        .text_when(&format!("{url}/metrics"), has_waited)
        .await;
    processes.release(url, "waits").await;
}

/// The attributes of a span `lock.hold`, and of a log record.
async fn exported_attributes(collector: &Collector) -> [Vec<KeyValue>; 2] {
    let found = collector.until("a span and a log record", |collector| {
        let (_, span) = collector
            .spans()
            .into_iter()
            .find(|(_, span)| span.name == "lock.hold")?;
        Some([
            span.attributes,
            collector.logs().first()?.attributes.clone(),
        ])
    });
    found.await
}

#[tokio::test]
async fn a_warning_names_each_variable_that_is_not_honoured_but_not_its_value() {
    let variables = environment(false);
    let (_collector, mut processes) = start(&variables).await;
    processes.finish().await;
    let (log, set) = (
        processes.log(),
        variables.into_iter().filter(|(_, value)| !value.is_empty()),
    );
    assert_eq!(named_in_warnings(&log), set.map(|(name, _)| name).collect());
    assert!(!log.contains(SECRET), "{log}");
}

#[tokio::test]
async fn invalid_values_leave_the_defaults_in_force() {
    let mut variables = environment(false);
    variables.retain(|(name, _)| !name.ends_with("_EXPORTER") && !name.ends_with("_PROTOCOL"));
    variables.insert(("OTEL_LOGS_EXPORTER".to_owned(), "otlp"));
    let (collector, mut processes) = start(&variables).await;
    let url = processes.sidecar("pod").await;
    contend(&processes, &url).await;
    for attributes in exported_attributes(&collector).await {
        assert_eq!(
            text(&attributes, names::LOCK_NAME).as_deref(),
            Some("orders/42")
        );
    }
    assert!(!processes.log().contains(SECRET));
}

#[tokio::test]
async fn valid_values_take_effect_without_a_warning() {
    let (collector, mut processes) = start(&environment(true)).await;
    let url = processes.sidecar("pod").await;
    contend(&processes, &url).await;
    assert!(
        !processes
            .text(&format!("{url}/metrics"))
            .await
            .contains("trace_id")
    );
    let limited = exported_attributes(&collector)
        .await
        .map(|it| (it.len(), text(&it, names::LOCK_NAME)));
    assert_eq!(
        limited,
        [(5, Some("ord".to_owned())), (6, Some("orde".to_owned()))]
    );
    processes.finish().await;
    for (service, span) in collector.spans() {
        assert_eq!((service.as_str(), span.links.len()), ("sidelock-core", 0));
        assert!(!span.name.starts_with("DELETE"), "the ratio is 0");
    }
    assert_eq!(named_in_warnings(&processes.log()), BTreeSet::new());
}

#[tokio::test]
async fn export_timeouts_limit_the_wait_for_a_silent_collector() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = format!("http://{}", silent.local_addr().expect("it is bound"));
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint),
        ("OTEL_LOGS_EXPORTER", "otlp"),
        ("OTEL_METRIC_EXPORT_INTERVAL", "100"),
        ("OTEL_METRIC_EXPORT_TIMEOUT", "51"),
        ("OTEL_BLRP_EXPORT_TIMEOUT", "52"),
    ])
    .await;
    let url = processes.sidecar("pod").await;
    contend(&processes, &url).await;
    for warning in ["no answer within 51ms", "no answer within 52ms"] {
        until(warning, async || {
            processes.log().contains(warning).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn empty_variables_count_as_unset() {
    for protocol in ["grpc", "http/protobuf"] {
        let (sender, mut requests) = tokio::sync::mpsc::channel(1_024);
        let router = axum::Router::new().fallback(move |uri: Uri, headers: HeaderMap| {
            sender.try_send((uri.path().to_owned(), headers)).ok();
            std::future::ready(())
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let server = tonic::transport::Server::builder()
            .accept_http1(true)
            .add_routes(router.into());
        tokio::spawn(
            server.serve_with_incoming(tonic::transport::server::TcpIncoming::from(listener)),
        );
        let variables = environment(true);
        let mut env: BTreeMap<_, _> = variables
            .iter()
            .map(|(name, _)| (name.as_str(), ""))
            .collect();
        env.extend([
            ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", ""),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
            ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=7"),
            ("OTEL_LOGS_EXPORTER", "otlp"),
            ("OTEL_BSP_SCHEDULE_DELAY", "50"),
            ("OTEL_METRIC_EXPORT_INTERVAL", "200"),
        ]);
        let mut processes = Processes::start(&Vec::from_iter(env)).await;
        let url = processes.sidecar("pod").await;
        contend(&processes, &url).await;
        let mut signals = BTreeSet::new();
        in_time(async {
            while signals.len() < 3 {
                let (path, headers) = requests.recv().await.unwrap();
                assert!(headers.get("api-key").is_some_and(|it| it == "7"), "{path}");
                signals.insert(path);
            }
        })
        .await;
        assert_eq!(named_in_warnings(&processes.log()), BTreeSet::new());
    }
}
