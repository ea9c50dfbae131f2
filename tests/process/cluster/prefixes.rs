//! Wherever people type a prefix of lock names, a `*` or a space at either end causes a warning.

use serde_json::json;

use super::operator::{run, single_node, succeed};

/// Prefixes, and the number of warnings that each causes.
const PREFIXES: [(&str, usize); 4] = [
    ("deploy/*", 1),
    (" deploy/", 1),
    ("deploy/ ", 1),
    ("deploy/", 0),
];

#[tokio::test]
async fn every_command_warns_of_a_suspicious_prefix() {
    let cluster = single_node().await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().to_str().expect("a path in UTF-8");
    for (prefix, expected) in PREFIXES {
        let policies = json!([{ "prefix": prefix, "max_hold_ms": "1h" }, { "prefix": "db/", "after": [prefix] }]);
        std::fs::write(path, json!({ "policies": policies }).to_string()).expect("it is writable");
        for (args, places) in [
            (&["policies", "apply", path, "--dry-run"][..], 2),
            (&["policies", "apply", path], 2),
            (&["policies", "list"], 2),
            (&["policies", "list", "--json"], 2),
            (&["policies", "get", prefix], 1),
            (&["policies", "delete", prefix], 1),
            (&["locks", "close", prefix, "--reason", "repair"], 1),
            (&["locks", "open", prefix], 1),
            (&["locks", "list", "--prefix", prefix], 1),
            (&["history", prefix], 1),
        ] {
            let text = succeed(&cluster, 1, args);
            let warnings = text
                .matches(&format!("start with exactly {prefix:?}"))
                .count();
            assert_eq!(warnings, expected * places, "{args:?}: {text}");
        }
    }
    let (code, text) = run(&cluster, 1, &["locks", "open", "other/*"]);
    assert!(code == Some(1) && text.contains("no wildcard"), "{text}");
}

#[tokio::test]
async fn servers_log_a_suspicious_prefix() {
    let cluster = single_node().await;
    let policy = json!({ "max_hold_ms": "1h" });
    cluster.put(1, "/v1/policies/one%2F*", &policy).await;
    let (_, stored) = cluster
        .get(1, "/v1/policies/one%2F*")
        .await
        .expect("it answers");
    assert_eq!(stored["max_hold_ms"], 3_600_000);
    cluster
        .put(
            1,
            "/v1/policies",
            &json!({ "items": [{ "prefix": "all/*" }] }),
        )
        .await;
    let closure = json!({ "prefix": "closed/*", "reason": "repair" });
    assert_eq!(cluster.post(1, "/v1/closures", &closure).await.0, 201);
    for (words, count) in [("suspicious policy", 2), ("suspicious closure", 1)] {
        let is_logged = async || (cluster.count_log_lines(1, words) == count).then_some(());
        cluster.until(words, is_logged).await;
    }
    let pod = cluster.pod().name_prefix("shop/*").start().await;
    pod.until_logged("suspicious name prefix").await;
}
