//! The caller's trace continues in sidecar and node, in each format of headers.

use opentelemetry_proto::tonic::trace::v1::Span;

use crate::collector::Collector;
use crate::processes::{Processes, waiting};

const PARENT: &str = "1111111111111111";

async fn claim(sidecar: &str, id: &str, headers: &[(&str, &str)]) {
    let client = sidelock_testkit::cluster::http::client();
    let mut put = client.put(format!("{sidecar}/v1/claims/{id}"));
    for (name, value) in headers {
        put = put.header(*name, *value);
    }
    let answer = put.json(&waiting(id, 30_000)).send().await;
    assert_eq!(answer.expect("an answer").status(), 201);
}

/// The spans of the trace whose id ends with this byte eight times, once the request, the hold and the node's work are there.
async fn trace(collector: &Collector, byte: u8) -> Vec<Span> {
    let complete = |collector: &Collector| {
        let spans = collector.spans().into_iter().map(|(_, span)| span);
        let spans: Vec<Span> = spans
            .filter(|span| span.trace_id.ends_with(&[byte; 8]))
            .collect();
        spans.iter().find(|span| span.parent_span_id == [0x11; 8])?;
        spans.iter().find(|span| span.name == "lock.hold")?;
        spans.iter().find(|span| span.name == "lock.operation")?;
        Some(spans)
    };
    collector.until(&format!("trace {byte:x}"), complete).await
}

#[tokio::test]
async fn b3_and_tracestate_reach_all_spans() {
    let (collector, addresses) = Collector::start().await;
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &addresses.http),
        ("OTEL_PROPAGATORS", "tracecontext, B3,xray"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=shop%20locks"),
        ("OTEL_BSP_SCHEDULE_DELAY", "50"),
    ])
    .await;
    let url = processes.sidecar("pod").await;
    let id = |digit: &str| digit.repeat(32);
    claim(
        &url,
        "denied",
        &[("b3", &format!("{}-{PARENT}-0", id("e")))],
    )
    .await;
    claim(&url, "denied-without-ids", &[("b3", "0")]).await;
    claim(&url, "invalid", &[("b3", "x-y-z")]).await;
    claim(
        &url,
        "single",
        &[("b3", &format!("{}-{PARENT}-d", id("a")))],
    )
    .await;
    let undecided = [
        ("x-b3-traceid", "bbbbbbbbbbbbbbbb"),
        ("x-b3-spanid", PARENT),
    ];
    claim(&url, "multi", &undecided).await;
    let both: [(&str, &str); 4] = [
        ("traceparent", &format!("00-{}-{PARENT}-03", id("c"))),
        ("tracestate", &format!("ot=th:8, long={}", "x".repeat(600))),
        ("tracestate", "vendor=a b"),
        ("b3", &format!("{}-{PARENT}-1", id("c"))),
    ];
    claim(&url, "both", &both).await;
    for (id, byte, state) in [
        ("single", 0xaa, ""),
        ("multi", 0xbb, ""),
        ("both", 0xcc, "ot=th:8,vendor=a b"),
    ] {
        processes.release(&url, id).await;
        for span in trace(&collector, byte).await {
            assert_eq!(span.trace_state, state, "{}", span.name);
        }
    }
    for (service, span) in collector.spans() {
        assert_eq!(service, "shop locks");
        assert!(!format!("{span:?}").contains("denied"), "{span:?}");
    }
    processes.until_logged("xray").await;
}
