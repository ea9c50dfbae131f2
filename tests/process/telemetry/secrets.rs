//! No secret reaches spans, exported history, metrics or logs, at any level.

use serde_json::json;
use sidelock::telemetry::names;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::wait::in_call_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::collector::{Collector, text};
use crate::processes::Processes;

const TRACE: &str = "00-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa-1111111111111111-01";
/// Each secret ends with this.
const SECRET: &str = "hush-hush";
const HOLDER: &str = "holding1-hush-hush";
const WAITER: &str = "waiting1-hush-hush";

async fn use_durable_claims(processes: &Processes, url: &str) {
    let holds =
        json!({"lock": "a", "durable": true, "ttl_ms": 60_000, "owner": HOLDER, "value": SECRET});
    let tries = json!({"lock": "a", "durable": true, "ttl_ms": 60_000});
    let waits = json!({"lock": "a", "durable": true, "ttl_ms": 60_000, "queue": true});
    let conflicts = json!({"lock": "b", "durable": true, "ttl_ms": 60_000});
    for (id, body, status) in [
        (HOLDER, holds, 201),
        (HOLDER, conflicts, 409),
        ("refused1-hush-hush", tries, 409),
        (WAITER, waits, 202),
    ] {
        assert_eq!(
            processes.claim(url, id, body, TRACE).await.0,
            status,
            "{id}"
        );
    }
    let misspelt = processes.get(&format!("{url}/v1/claim/{HOLDER}")).await;
    assert_eq!(misspelt.expect("a response")["code"], "not-found");
    assert_eq!(processes.release(url, HOLDER).await, 204);
    processes
        .text_when(&format!("{url}/v1/claims/{WAITER}"), |claim| {
            claim.contains("\"token\"")
        })
        .await;
    assert_eq!(processes.release(url, WAITER).await, 204);
}

async fn use_redis(address: &str) {
    let mut requests = String::new();
    for command in [
        "AUTH hush-hush",
        "SET key hush-hush NX",
        "ECHO hush-hush",
        "CLIENT hush-hush",
        "EVAL error(ARGV[1]) 1 key hush-hush",
        "EVAL return{err=ARGV[1]} 1 key hush-hush",
        "DELIFEQ key hush-hush",
        "QUIT",
    ] {
        requests += &format!("*{}\r\n", command.split(' ').count());
        for word in command.split(' ') {
            requests += &format!("${}\r\n{word}\r\n", word.len());
        }
    }
    let mut socket = tokio::net::TcpStream::connect(address)
        .await
        .expect("a connection");
    socket
        .write_all(requests.as_bytes())
        .await
        .expect("it is writable");
    let mut replies = String::new();
    in_call_time(socket.read_to_string(&mut replies))
        .await
        .expect("the replies");
    assert!(
        replies.ends_with("-hush-hush\r\n:1\r\n+OK\r\n"),
        "{replies}"
    );
}

/// Whether the text has a whole id of the kind that the sidecar makes for Redis clients.
fn has_redis_id(text: &str) -> bool {
    let mut rests = text.split("redis-").skip(1);
    rests.any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 32)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_reaches_telemetry() {
    let (collector, at) = Collector::start().await;
    let redis = format!("127.0.0.1:{}", free_port());
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &at.grpc),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        (
            "OTEL_EXPORTER_OTLP_HEADERS",
            "authorization=header-hush-hush",
        ),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
        ("OTEL_TRACES_SAMPLER", "always_on"),
        ("OTEL_LOGS_EXPORTER", "otlp"),
        ("SIDELOCK_LOG", "trace"),
        ("SIDELOCK_REDIS", &redis),
    ])
    .await;
    let url = processes.sidecar("pod").await;
    use_durable_claims(&processes, &url).await;
    use_redis(&redis).await;
    collector
        .until("the last span and the history", |collector| {
            let has_span = collector
                .spans()
                .iter()
                .any(|(_, span)| span.name == "redis QUIT");
            (has_span && collector.logs().len() >= 7).then_some(())
        })
        .await;
    let mut output = String::new();
    for server in [url, processes.cluster.url(1, "")] {
        output += &processes.text(&format!("{server}/metrics")).await;
        output += &processes.text(&format!("{server}/v1/contention")).await;
    }
    processes.finish().await;
    let spans = collector.spans();
    output += &format!("{spans:#?}\n{:#?}\n{}", collector.logs(), processes.log());
    assert!(output.contains("\"TRACE\""));
    let leaks = output
        .lines()
        .filter(|line| line.contains(SECRET) || has_redis_id(line));
    assert_eq!(leaks.take(3).collect::<Vec<_>>(), [""; 0]);
    let mut ids = spans
        .iter()
        .filter_map(|(_, span)| text(&span.attributes, names::LOCK_CLAIM_ID));
    assert!(ids.any(|id| id.starts_with("holding1~")));
    let request = spans
        .iter()
        .find(|(_, it)| it.name == "PUT /v1/claims/{claim_id}");
    let url = ["url.scheme", "url.path"].map(|key| text(&request?.1.attributes, key));
    assert_eq!(
        url.map(Option::unwrap_or_default),
        ["http", "/v1/claims/REDACTED"]
    );
}

#[test]
fn the_error_for_a_key_without_line_breaks_does_not_quote_it() {
    let pem = b"-----BEGIN PRIVATE KEY----- aHVzaA== -----END PRIVATE KEY-----\n";
    assert_eq!(
        sidelock::tls::pem::parse_key(pem).unwrap_err(),
        "-----BEGIN ...----- and -----END ...----- must each have a line of their own"
    );
}
