//! The audit trail: actions of operators, and their denials, in the log.

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use sidelock::tls::http_client;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{in_call_time, until};

const RULES: &str = r#"
rules:
  - {identities: [ops], prefixes: [""], may: [read, break, admin]}
  - {identities: [app], prefixes: [""], may: [read, claim]}
"#;

/// The nodes log nothing but the trail.
async fn cluster(size: u16) -> TestCluster {
    let certificates = Certificates::default();
    for name in ["ops", "app"] {
        certificates.issue(&certificates.authority, name, name);
    }
    let cluster = TestCluster::of(size).tls(certificates).rules(RULES);
    cluster.env(&[("SIDELOCK_LOG", "off")]).start_ready().await
}

fn records(log: &str) -> Vec<Value> {
    let lines = log.lines().flat_map(serde_json::from_str::<Value>);
    lines
        .filter(|it| it["target"] == "sidelock::audit")
        .collect()
}

/// Waits for the record with this number.
async fn record(cluster: &TestCluster, node: u16, sequence: usize) -> Value {
    let find = async || {
        let mut records = records(&cluster.read_log(node)).into_iter();
        records.find(|record| record["sequence"] == sequence)
    };
    until(&format!("record {sequence}"), find).await
}

#[track_caller]
fn assert_has(record: &Value, expected: &Value) {
    for (field, value) in expected.as_object().expect("an object") {
        assert_eq!(&record[field], value, "{field} of {record}");
    }
}

async fn send(cluster: &TestCluster, who: &str, method: &Method, path: &str, body: Value) -> u16 {
    let credentials = cluster.certificates().credentials(Some(who));
    let (url, body) = (cluster.url(1, path), Some(body).filter(|it| !it.is_null()));
    let client = http_client::with_credentials(&credentials).expect("credentials");
    let mut request = client
        .build()
        .expect("a client")
        .request(method.clone(), url);
    if let Some(body) = body {
        request = request.json(&body);
    }
    // Without the body, which may be an endless stream.
    let response = in_call_time(request.send()).await;
    response.expect("a response").status().as_u16()
}

/// An action is whatever an app with all its rights may not do, or does not do with a safe method.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_for_operators_leaves_a_record() {
    let cluster = cluster(1).await;
    let mut count = 0;
    for route in sidelock::core::api_paths() {
        let segments = route.split('/');
        let segments = segments.map(|it| if it.starts_with('{') { "7" } else { it });
        let path = segments.collect::<Vec<_>>().join("/");
        for method in [
            Method::GET,
            Method::PUT,
            Method::POST,
            Method::DELETE,
            Method::PATCH,
        ] {
            let status = send(&cluster, "app", &method, &path, Value::Null).await;
            if route.ends_with("/verify") || (method.is_safe() && status != 403) {
                continue;
            }
            let action = format!("{method} {route}");
            assert!([403, 405].contains(&status), "{action}: {status}");
            let result = if status == 403 { "denied" } else { "failed" };
            count += 1;
            let expected = json!({"caller": "app", "action": action, "result": result});
            assert_has(&record(&cluster, 1, count).await, &expected);
        }
    }
    assert!(count > 100, "more than the rate limit lets pass at once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_says_who_did_what_with_which_result() {
    let cluster = cluster(1).await;
    let (policy, forced) = (
        json!({"lock_delay_ms": 1}),
        json!({"force": true, "reason": "a\n\u{202e}b"}),
    );
    let closure = json!({"prefix": "db/", "reason": "rebuild"});
    let steps = [
        (
            Method::PUT,
            "/v1/policies/a%2F",
            policy,
            json!("a/"),
            "succeeded",
        ),
        (
            Method::DELETE,
            "/v1/policies/a%2F",
            Value::Null,
            json!("a/"),
            "succeeded",
        ),
        (
            Method::DELETE,
            "/v1/policies/a%2F",
            Value::Null,
            json!("a/"),
            "failed",
        ),
        (
            Method::POST,
            "/v1/closures",
            closure,
            Value::Null,
            "succeeded",
        ),
        (
            Method::POST,
            "/v1/locks/a%2F1/break",
            forced,
            json!("a/1"),
            "succeeded",
        ),
        (
            Method::GET,
            "/v1/backup",
            Value::Null,
            Value::Null,
            "succeeded",
        ),
    ];
    for (index, (method, path, body, object, result)) in steps.into_iter().enumerate() {
        send(&cluster, "ops", &method, path, body.clone()).await;
        let record = record(&cluster, 1, index + 1).await;
        assert_has(
            &record,
            &json!({"caller": "ops", "object": object, "result": result}),
        );
        let logged = record["body"].as_str().map(serde_json::from_str::<Value>);
        assert_eq!(logged.map(Result::unwrap).unwrap_or_default(), body);
        assert!(record["timestamp"].is_string() && record["address"].is_string());
        assert_eq!(record["detail"].is_string(), result == "failed", "{record}");
    }
    assert!(!cluster.read_log(1).contains('\u{202e}'));

    let long = json!({"prefix": "db/", "reason": "é".repeat(20_000)});
    let (nobody, url) = (
        cluster.certificates().credentials(None),
        cluster.url(1, "/v1/closures"),
    );
    send_to_node(&nobody, Method::POST, &url, Some(long)).await;
    let record = record(&cluster, 1, 7).await;
    assert_has(&record, &json!({"caller": null, "result": "denied"}));
    let body = record["body"].as_str().unwrap();
    assert!(body.len() < 5_000 && body.ends_with('…'), "{body}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_change_names_its_operator_only_if_a_node_has_sent_it() {
    let cluster = cluster(1).await;
    let by_node = json!({"caller": "ops", "via": "node sidelock-core", "result": "succeeded"});
    let by_app = json!({"caller": "app", "via": null, "result": "denied"});
    for (sequence, sender, expected) in [(1, "core", by_node), (2, "app", by_app)] {
        let credentials = cluster.certificates().credentials(Some(sender));
        let client = http_client::with_credentials(&credentials).unwrap();
        let request = client
            .build()
            .unwrap()
            .put(cluster.url(1, "/v1/policies/a"));
        let request = request.header("sidelock-operator", "ops");
        request
            .json(&json!({"lock_delay_ms": 1}))
            .send()
            .await
            .unwrap();
        assert_has(&record(&cluster, 1, sequence).await, &expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_break_through_a_sidecar_leaves_a_record() {
    let cluster = cluster(1).await;
    let body = json!({"force": true, "reason": "stuck"});
    let pod = |flags: &[&str]| {
        cluster
            .pod()
            .certificate("app")
            .name_prefix("shop/")
            .flags(flags)
    };
    let (plain, forwarding) = (pod(&[]), pod(&["--operator-routes", "--identity", "till"]));
    let (plain, forwarding) = (plain.start().await, forwarding.start().await);
    for pod in [&plain, &forwarding] {
        let answer = pod.send(Method::POST, "/v1/locks/a/break", Some(body.clone()));
        assert_eq!(answer.await.status, 403);
    }
    let expected =
        json!({"action": "POST /v1/locks/{name}/break", "object": "shop/a", "result": "denied"});
    let at_sidecar = until("a record", async || records(&plain.read_log()).pop()).await;
    assert_has(&at_sidecar, &expected);
    let at_node = record(&cluster, 1, 1).await;
    assert_has(&at_node, &expected);
    let sender = json!({"caller": "app", "via": "sidecar till (app)", "body": body.to_string()});
    assert_has(&at_node, &sender);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_hangs_up_leaves_a_record() {
    let cluster = cluster(3).await;
    let leader = cluster.leader().await;
    let followers = (1..=3).filter(|node| *node != leader);
    followers.for_each(|node| cluster.signal(node, Signal::STOP));
    // Without a quorum, the node waits for seconds before it sends a backup.
    let ops = cluster.certificates().credentials(Some("ops"));
    let url = cluster.url(leader, "/v1/backup");
    let patience = std::time::Duration::from_secs(1);
    let record = until("the record of a hang-up", async || {
        let download = send_to_node(&ops, Method::GET, &url, None);
        tokio::time::timeout(patience, download).await.ok();
        let mut records = records(&cluster.read_log(leader)).into_iter();
        records.find(|it| {
            it["detail"]
                .as_str()
                .is_some_and(|it| it.contains("hung up"))
        })
    });
    let expected = json!({"caller": "ops", "action": "GET /v1/backup", "result": "unknown"});
    assert_has(&record.await, &expected);
}
