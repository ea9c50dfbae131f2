//! Exporters obey the collector's answers, and send the rest before the process ends.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{StatusCode, Uri};
use opentelemetry_proto::tonic::collector::logs::v1::{
    ExportLogsPartialSuccess, ExportLogsServiceResponse,
};
use parking_lot::Mutex;
use prost::Message;
use sidelock::platform::clock::{BootClock, Clock, Instant};
use sidelock_testkit::cluster::wait::{in_time, until};

use crate::collector::Collector;
use crate::processes::{Processes, waiting};

/// Time, path and body of each request.
type Requests = Arc<Mutex<Vec<(Instant, String, String)>>>;

/// Claims `first-lock`. The first request for each signal gets this answer with `Retry-After: 2`, and later ones succeed.
async fn answer_once(status: StatusCode, answer: Vec<u8>) -> (Requests, Processes, String) {
    let requests = Requests::default();
    let seen = Arc::clone(&requests);
    let router = axum::Router::new().fallback(move |uri: Uri, body: Bytes| {
        let mut seen = seen.lock();
        let is_first = seen.iter().all(|(_, path, _)| path != uri.path());
        let body = String::from_utf8_lossy(&body).into_owned();
        seen.push((BootClock.now(), uri.path().to_owned(), body));
        std::future::ready(match is_first {
            true => (status, [("retry-after", "2")], answer.clone()),
            false => (StatusCode::OK, [("retry-after", "0")], Vec::new()),
        })
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(async move { axum::serve(listener, router).await });
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &url),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "60000"),
        ("OTEL_LOGS_EXPORTER", "otlp"),
        ("OTEL_BSP_SCHEDULE_DELAY", "50"),
    ])
    .await;
    let sidecar = processes.sidecar("pod").await;
    processes
        .claim(&sidecar, "c1", waiting("first-lock", 30_000), "")
        .await;
    (requests, processes, sidecar)
}

/// When the first request to this path arrived, and each repetition of it.
fn attempts(requests: &Requests, path: &str) -> Vec<Instant> {
    let requests = requests.lock();
    let first = requests
        .iter()
        .find(|(_, to, _)| to == path)
        .map(|(_, _, body)| body);
    let same = requests.iter().filter(|(_, _, body)| Some(body) == first);
    same.map(|(at, _, _)| *at).collect()
}

#[tokio::test]
async fn a_throttled_request_is_sent_again_after_the_pause() {
    let (requests, _processes, _) = answer_once(StatusCode::TOO_MANY_REQUESTS, Vec::new()).await;
    for path in ["/v1/logs", "/v1/traces"] {
        let repeated = async || Some(attempts(&requests, path)).filter(|times| times.len() > 1);
        let times = until(path, repeated).await;
        assert!(times[1].since(times[0]) >= Duration::from_secs(2), "{path}");
    }
}

#[tokio::test]
async fn refused_records_count_as_lost_and_do_not_hold_up_later_ones() {
    let partial = ExportLogsServiceResponse {
        partial_success: Some(ExportLogsPartialSuccess {
            rejected_log_records: 1,
            error_message: "too old".to_owned(),
        }),
    };
    for (status, answer, cause) in [
        (StatusCode::BAD_REQUEST, Vec::new(), "status 400"),
        (StatusCode::OK, partial.encode_to_vec(), "too old"),
    ] {
        let (requests, processes, sidecar) = answer_once(status, answer).await;
        let metrics = processes.cluster.url(1, "/metrics");
        let is_counted = |text: &str| text.contains("sidelock_history_records_lost_total 1");
        processes.text_when(&metrics, is_counted).await;
        processes
            .claim(&sidecar, "c2", waiting("second-lock", 30_000), "")
            .await;
        let arrived = async || {
            let requests = requests.lock();
            requests
                .iter()
                .position(|(_, path, body)| path == "/v1/logs" && body.contains("second-lock"))
        };
        until("a later record", arrived).await;
        assert_eq!(attempts(&requests, "/v1/logs").len(), 1);
        processes.until_logged(cause).await;
    }
}

#[tokio::test]
async fn all_signals_are_sent_before_an_orderly_stop() {
    let (collector, addresses) = Collector::start().await;
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &addresses.http),
        ("OTEL_LOGS_EXPORTER", "otlp"),
        ("OTEL_METRIC_EXPORT_INTERVAL", "3600000"),
        ("OTEL_BSP_SCHEDULE_DELAY", "3600000"),
    ])
    .await;
    let sidecar = processes.sidecar("pod").await;
    processes
        .claim(&sidecar, "c", waiting("a", 30_000), "")
        .await;
    processes.release(&sidecar, "c").await;
    processes.finish().await;
    let has_all = |collector: &Collector| {
        collector.metric("sidelock-sidecar", "sidelock_build_info")?;
        collector.metric("sidelock-core", "sidelock_build_info")?;
        collector
            .spans()
            .iter()
            .find(|(_, span)| span.name == "lock.hold")?;
        collector
            .logs()
            .into_iter()
            .find(|record| record.event_name == "lock.ended")
    };
    collector.until("all signals", has_all).await;
}

#[tokio::test]
async fn a_collector_that_never_answers_holds_up_neither_grants_nor_the_exit() {
    let check = async |protocol| {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        // By name, so that the exporters use the resolver.
        let url = format!("http://localhost:{}", listener.local_addr().unwrap().port());
        let mut processes = Processes::start(&[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &url),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "600000"),
            ("OTEL_LOGS_EXPORTER", "otlp"),
            ("OTEL_METRIC_EXPORT_INTERVAL", "50"),
            ("OTEL_BSP_SCHEDULE_DELAY", "50"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "8"),
            ("TOKIO_WORKER_THREADS", "1"),
        ])
        .await;
        let sidecar = processes.sidecar("pod").await;
        let _silent = in_time(listener.accept()).await.unwrap();
        for number in 0..100 {
            let id = format!("c{number}");
            let claimed = processes.claim(&sidecar, &id, waiting(&id, 30_000), "");
            assert_eq!(claimed.await.0, 201, "{protocol}");
            processes.release(&sidecar, &id).await;
        }
        processes.finish().await;
        let log = processes.log();
        assert!(log.contains("stopping before the collector"), "{log}");
    };
    tokio::join!(check("grpc"), check("http/protobuf"));
}
