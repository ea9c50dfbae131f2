//! Users' text in the log.

use serde_json::Value;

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
