//! A request of an app is one trace through sidecar and node. Spans of waiting and holding claims link to each other.

use opentelemetry_proto::tonic::trace::v1::Span;
use sidelock::telemetry::names;
use sidelock_testkit::cluster::wait::until;

use crate::collector::{Collector, text};
use crate::processes::{Processes, waiting};

const HOLDER: &str = "00-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa-1111111111111111-01";
const WAITER: &str = "00-bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb-2222222222222222-01";
const UNSAMPLED: &str = "00-cccccccccccccccccccccccccccccccc-3333333333333333-00";

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The spans of one trace, by service and name.
struct Trace(Vec<(String, Span)>);

impl Trace {
    fn of(collector: &Collector, traceparent: &str) -> Self {
        let id = &traceparent[3..35];
        let spans = collector.spans().into_iter();
        Self(
            spans
                .filter(|(_, span)| hex(&span.trace_id) == id)
                .collect(),
        )
    }

    fn find(&self, service: &str, name: &str) -> Option<&Span> {
        let found = self
            .0
            .iter()
            .find(|(of, span)| of == service && span.name == name);
        found.map(|(_, span)| span)
    }

    /// Whether each span is a child of another one in the trace, or of the app's span.
    fn is_connected(&self, app: &str) -> bool {
        let known: Vec<&[u8]> = self
            .0
            .iter()
            .map(|(_, span)| span.span_id.as_slice())
            .collect();
        self.0.iter().all(|(_, span)| {
            hex(&span.parent_span_id) == app || known.contains(&span.parent_span_id.as_slice())
        })
    }
}

fn links_to(from: &Span, to: &Span) -> bool {
    let mut links = from.links.iter();
    links.any(|link| link.span_id == to.span_id && link.trace_id == to.trace_id)
}

async fn contended(protocol: &str) {
    let (collector, at) = Collector::start().await;
    let endpoint = if protocol == "grpc" {
        &at.grpc
    } else {
        &at.http
    };
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
        ("OTEL_LOGS_EXPORTER", "otlp"),
    ])
    .await;
    let (one, two) = (
        processes.sidecar("pod-1").await,
        processes.sidecar("pod-2").await,
    );
    let (status, _) = processes
        .claim(&one, "holds", waiting("orders/42", 0), HOLDER)
        .await;
    assert_eq!(status, 201);
    let (waiter, release) = tokio::join!(
        processes.claim(&two, "waits", waiting("orders/42", 20_000), WAITER),
        async {
            // Release the lock once the other claim is in the queue.
            until("a waiter", async || {
                let lock = processes
                    .get(&format!("{one}/v1/locks/orders%2F42"))
                    .await
                    .expect("a lock");
                (lock["queue_length"] == 1).then_some(())
            })
            .await;
            processes.release(&one, "holds").await
        }
    );
    assert_eq!((waiter.0, release), (201, 204));
    processes
        .claim(&two, "silent", waiting("silent", 0), UNSAMPLED)
        .await;
    assert_eq!(processes.release(&two, "silent").await, 204);
    assert_eq!(processes.release(&two, "waits").await, 204);
    check_log_records(&collector).await;
    processes.finish().await;
    let (holder, waiter) = collector
        .until("both traces are whole", |collector| {
            let holder = Trace::of(collector, HOLDER);
            let waiter = Trace::of(collector, WAITER);
            let whole = holder.find("sidelock-sidecar", "lock.hold").is_some()
                && waiter.find("sidelock-sidecar", "lock.hold").is_some()
                && waiter.find("sidelock-core", "lock.wait").is_some();
            whole.then_some((holder, waiter))
        })
        .await;
    check_contended(&holder, &waiter);
    assert!(
        Trace::of(&collector, UNSAMPLED).0.is_empty(),
        "its traceparent says that it is not sampled"
    );
    let spans = collector.spans();
    let names: Vec<&str> = spans.iter().map(|(_, span)| span.name.as_str()).collect();
    assert!(
        !names
            .iter()
            .any(|it| it.starts_with("DELETE") || it.starts_with("GET /v1/locks")),
        "{names:?}"
    );
    let entry = spans.iter().find(|(_, span)| span.name == "raft.entry");
    let (_, entry) = entry.unwrap_or_else(|| panic!("an entry has a trace of its own: {names:?}"));
    let operation = |trace: &Trace| trace.find("sidelock-core", "lock.operation").cloned();
    let operations = [operation(&holder), operation(&waiter)];
    assert!(spans.iter().any(|(_, span)| {
        span.name == "raft.entry"
            && operations
                .iter()
                .flatten()
                .any(|operation| links_to(span, operation))
    }));
    for name in ["raft.commit", "lock.apply"] {
        assert!(
            spans.iter().any(|(_, span)| span.name == name),
            "no span {name}"
        );
    }
    assert!(text(&entry.attributes, names::LOCK_ENTRY_COMMANDS).is_some());
}

/// The leader exports what happened to both claims, with their traces.
async fn check_log_records(collector: &Collector) {
    let records = collector
        .until("a log record for each transition", |collector| {
            let mut records = collector.logs();
            records.retain(|record| {
                let lock = text(&record.attributes, names::LOCK_NAME);
                lock.as_deref() == Some("orders/42")
            });
            (records.len() >= 5).then_some(records)
        })
        .await;
    let events = records.iter().map(|record| {
        let attribute = |name| text(&record.attributes, name).unwrap_or_default();
        let is_of = |traceparent: &str| hex(&record.trace_id) == traceparent[3..35];
        assert!(is_of(HOLDER) || is_of(WAITER), "{record:?}");
        (attribute(names::LOCK_CLAIM_ID), record.event_name.clone())
    });
    let event = |claim: &str, name: &str| (claim.to_owned(), name.to_owned());
    assert_eq!(
        events.collect::<Vec<_>>(),
        [
            event("holds", "lock.granted"),
            event("waits", "lock.queued"),
            event("holds", "lock.ended"),
            event("waits", "lock.granted"),
            event("waits", "lock.ended"),
        ]
    );
    let ended = &records[2].attributes;
    assert_eq!(
        text(ended, names::LOCK_END_REASON).as_deref(),
        Some("released")
    );
    assert!(
        text(ended, names::LOCK_HOLD_DURATION).is_some(),
        "{ended:?}"
    );
    assert_ne!(records[1].span_id, [0_u8; 0], "a queued claim has a span");
}

fn check_contended(holder: &Trace, waiter: &Trace) {
    assert!(waiter.is_connected(&WAITER[36..52]), "{:#?}", waiter.0);
    assert!(holder.is_connected(&HOLDER[36..52]), "{:#?}", holder.0);
    let request = waiter
        .find("sidelock-sidecar", "PUT /v1/claims/{claim_id}")
        .expect("a request");
    assert_eq!(
        hex(&request.parent_span_id),
        WAITER[36..52],
        "a child of the app's span"
    );
    let acquire = waiter
        .find("sidelock-sidecar", "lock.acquire")
        .expect("a claim");
    let hold = holder
        .find("sidelock-sidecar", "lock.hold")
        .expect("a hold");
    assert!(
        links_to(acquire, hold),
        "the waiting claim links to the hold: {acquire:#?} {hold:#?}"
    );
    let wait = waiter
        .find("sidelock-core", "lock.wait")
        .expect("a wait in the core");
    assert!(links_to(wait, hold));
    assert_eq!(wait.end_time_unix_nano - wait.start_time_unix_nano, 1_000);
    assert!(text(&acquire.attributes, names::LOCK_HOLDER_DURATION).is_some());
    assert_eq!(text(&acquire.attributes, "busy_ns"), None);
    let attribute = |span: &Span, name: &str| text(&span.attributes, name).unwrap_or_default();
    assert_eq!(attribute(acquire, names::LOCK_NAME), "orders/42");
    assert_eq!(attribute(acquire, names::LOCK_MODE), "exclusive");
    assert_eq!(attribute(acquire, names::LOCK_OUTCOME), "granted");
    assert_eq!(attribute(acquire, names::LOCK_CONTENDED), "true");
    assert_eq!(attribute(acquire, names::LOCK_CACHED), "false");
    assert_eq!(attribute(acquire, names::LOCK_QUEUE_POSITION), "0");
    assert_eq!(attribute(acquire, names::LOCK_HOLDER_CLAIM_ID), "holds");
    assert_eq!(attribute(acquire, names::LOCK_HOLDER_IDENTITY), "pod-1");
    assert_ne!(attribute(acquire, names::LOCK_TOKEN), "");
    assert_eq!(attribute(hold, names::LOCK_END_STATE), "released");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contended_claim_is_one_trace_over_grpc() {
    contended("grpc").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contended_claim_is_one_trace_over_http() {
    contended("http/protobuf").await;
}

/// The second waiter gets the lock from its sidecar, unless the machine is so slow that the turn is over by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_on_a_stream_and_in_a_turn_have_the_spans_of_a_blocking_request() {
    const SECOND: &str = "00-dddddddddddddddddddddddddddddddd-4444444444444444-01";
    let (collector, at) = Collector::start().await;
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &at.http),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
    ])
    .await;
    let one = processes.sidecar("pod-1").await;
    let two = processes.sidecar("pod-2").await;
    let held = processes.claim(&one, "holds", waiting("orders/42", 0), HOLDER);
    assert_eq!(held.await.0, 201);
    let stream = processes.client.get(format!("{two}/v1/clients/k/events"));
    let stream = stream.header("prefer", "stream-outcomes").send().await;
    let mut stream = stream.expect("a stream");
    let waiters = [("waits", WAITER), ("second", SECOND)];
    for (count, (id, traceparent)) in (1..).zip(waiters) {
        let put = processes
            .client
            .put(format!("{two}/v1/claims/{id}?client=k"));
        let put = put.header("prefer", format!("stream-outcome={id}"));
        let put = put.header("traceparent", traceparent);
        let answer = put.json(&waiting("orders/42", 20_000)).send().await;
        assert_eq!(answer.expect("an answer").status(), 202);
        let url = format!("{one}/v1/locks/orders%2F42");
        let is_queued =
            async || (processes.get(&url).await.ok()?["queue_length"] == count).then_some(());
        until("a waiter", is_queued).await;
    }
    assert_eq!(processes.release(&one, "holds").await, 204);
    let mut events = String::new();
    for (id, _) in waiters {
        while !events.contains(&format!(r#""request_id":"{id}""#)) {
            let chunk = stream.chunk().await.unwrap().expect("the stream is open");
            events.push_str(std::str::from_utf8(&chunk).unwrap());
        }
        assert_eq!(processes.release(&two, id).await, 204);
    }
    drop(stream);
    processes.finish().await;
    let [holder, waiter, second] = collector
        .until("all traces are whole", |collector| {
            let traces = [HOLDER, WAITER, SECOND].map(|it| Trace::of(collector, it));
            let has_hold = |it: &Trace| it.find("sidelock-sidecar", "lock.hold").is_some();
            let has_wait = |it: &Trace| it.find("sidelock-core", "lock.wait").is_some();
            (traces.iter().all(has_hold) && traces[1..].iter().all(has_wait)).then_some(traces)
        })
        .await;
    check_contended(&holder, &waiter);
    assert!(second.is_connected(&SECOND[36..52]), "{:#?}", second.0);
    for (service, name) in [
        ("sidelock-sidecar", "lock.acquire"),
        ("sidelock-core", "lock.wait"),
    ] {
        let span = second.find(service, name).expect("a span");
        let attribute = |name| text(&span.attributes, name).unwrap_or_default();
        assert_eq!(attribute(names::LOCK_OUTCOME), "granted");
        assert_eq!(attribute(names::LOCK_QUEUE_POSITION), "1");
        let blocker = attribute(names::LOCK_HOLDER_CLAIM_ID);
        assert!(["holds", "waits"].contains(&blocker.as_str()), "{span:#?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recalled_hold_links_to_the_waiting_claim() {
    let (collector, at) = Collector::start().await;
    let env = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", at.http.as_str()),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
    ];
    let mut processes = Processes::start(&env).await;
    let (one, two) = (
        processes.sidecar("pod-1").await,
        processes.sidecar("pod-2").await,
    );
    // After repeated use the sidecar keeps the lock under a delegation, which the cluster has to recall.
    for turn in 0..3 {
        processes
            .claim(&one, &format!("warm-{turn}"), waiting("kept", 0), UNSAMPLED)
            .await;
        processes.release(&one, &format!("warm-{turn}")).await;
    }
    let (_, claim) = processes
        .claim(&one, "holds", waiting("kept", 0), HOLDER)
        .await;
    assert_eq!(claim["local"], true, "{claim}");
    let (waiter, _) = tokio::join!(
        processes.claim(&two, "waits", waiting("kept", 20_000), WAITER),
        async {
            until("the recall", async || {
                let claim = processes
                    .get(&format!("{one}/v1/claims/holds"))
                    .await
                    .expect("a claim");
                // `recall-requested` is a change of the claim.
                (claim["revision"].as_u64() > Some(2)).then_some(())
            })
            .await;
            processes.release(&one, "holds").await
        }
    );
    assert_eq!(waiter.0, 201);
    processes.release(&two, "waits").await;
    processes.finish().await;
    let (hold, wait) = collector
        .until("the hold and the wait", |collector| {
            let (holder, waiter) = (Trace::of(collector, HOLDER), Trace::of(collector, WAITER));
            let hold = holder.find("sidelock-sidecar", "lock.hold")?.clone();
            let wait = waiter.find("sidelock-core", "lock.wait")?.clone();
            Some((hold, wait))
        })
        .await;
    assert_eq!(
        text(&hold.attributes, names::LOCK_RECALL).as_deref(),
        Some("true")
    );
    assert!(links_to(&hold, &wait), "{hold:#?} {wait:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sampler_decides_if_the_app_sends_no_traceparent() {
    let (collector, at) = Collector::start().await;
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", at.http.as_str()),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
        ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
        ("OTEL_TRACES_SAMPLER_ARG", "0"),
    ])
    .await;
    let url = processes.sidecar("pod").await;
    for turn in 0..20 {
        let id = format!("untraced-{turn}");
        assert_eq!(processes.claim(&url, &id, waiting(&id, 0), "").await.0, 201);
    }
    processes
        .claim(&url, "sampled", waiting("a", 0), HOLDER)
        .await;
    processes.release(&url, "sampled").await;
    processes.finish().await;
    collector
        .until("the sampled claim", |collector| {
            Trace::of(collector, HOLDER)
                .find("sidelock-sidecar", "lock.hold")
                .map(drop)
        })
        .await;
    let spans = collector.spans();
    assert_eq!(
        spans
            .iter()
            .filter(|(_, it)| it.name == "lock.acquire")
            .count(),
        1
    );
}
