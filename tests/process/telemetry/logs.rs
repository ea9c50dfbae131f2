//! Users' text in the log, and the export of the audit trail.

use serde_json::{Value, json};
use sidelock::telemetry::names;

use crate::collector::{Collector, text};
use crate::processes::Processes;

#[tokio::test]
async fn control_and_direction_characters_are_escaped_without_loss() {
    let identity = "pod\u{1b}[2J\u{9b}2J\u{202e}\n1";
    let mut processes = Processes::start(&[]).await;
    processes.sidecar(identity).await;
    processes.finish().await;
    let log = processes.log();
    assert!(!log.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{log:?}");
    let mut lines = log.lines().flat_map(serde_json::from_str::<Value>);
    assert!(lines.any(|line| line["identity"] == identity), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_trail_is_exported_as_log_records() {
    let (collector, addresses) = Collector::start().await;
    let env = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", addresses.http.as_str()),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
        ("OTEL_LOGS_EXPORTER", "otlp"),
    ];
    let processes = Processes::start(&env).await;
    let policy = json!({"lock_delay_ms": 7});
    processes.set_policy("shop%2F", Some(policy)).await;
    let items = (0..1_000).map(|it| json!({"prefix": format!("{it}/"), "lock_delay_ms": 1}));
    for items in [items.collect(), Vec::new()] {
        let body = json!({ "items": items });
        processes.cluster.put(1, "/v1/policies", &body).await;
    }
    let exported = |it: &Collector| {
        let mut records = it.logs();
        records.retain(|it| it.event_name == "lock.audit");
        (records.len() >= 2 + 1_002 + 1_001).then_some(records)
    };
    let records = collector.until("all audit records", exported).await;
    let rule = Some(r#"{"prefix":"shop/","lock_delay_ms":7}"#.to_owned());
    assert_eq!(text(&records[0].attributes, names::AUDIT_AFTER), rule);
    assert_eq!(text(&records[1_002].attributes, names::AUDIT_BEFORE), rule);
    let record = &records[1];
    assert!(record.time_unix_nano > 0);
    for (name, expected) in [
        (names::AUDIT_SEQUENCE, "2"),
        (names::AUDIT_ACTION, "PUT /v1/policies/{prefix}"),
        (names::AUDIT_OBJECT, "shop/"),
        (names::AUDIT_BODY, r#"{"lock_delay_ms":7}"#),
        (names::AUDIT_RESULT, "succeeded"),
    ] {
        assert_eq!(text(&record.attributes, name).as_deref(), Some(expected));
    }
}
