//! Runs the scripts in `tests/component/explanations`: why a lock is in its state, in the sentences that operators read.

use sidelock_testkit::table::script;

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use sidelock::views::explanation::LockExplanationBody;
use sidelock::views::freshness::Freshness;
use sidelock_table::views::diagnostics::LockExplanation;

#[test]
fn scripts_show_why_a_lock_is_in_its_state() {
    script::run_all(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/component/explanations"),
        Some(explain),
    );
}

/// The sentence about the lock, and one for each waiter, from the JSON that the API returns.
fn explain(explanation: &LockExplanation) -> (String, Vec<String>) {
    let freshness = Freshness {
        linearizable: true,
        age: Duration::ZERO,
        mode: "normal",
        missing_clusters: Vec::new(),
    };
    let body = LockExplanationBody::new(freshness, explanation);
    let body = serde_json::to_value(body).expect("bodies are JSON");
    let text = |value: &Value| value.as_str().unwrap_or("?").to_owned();
    let queue = body["queue"].as_array().into_iter().flatten();
    let line = |waiter: &Value| format!("{} {}", text(&waiter["claim_id"]), text(&waiter["why"]));
    (text(&body["why"]), queue.map(line).collect())
}
