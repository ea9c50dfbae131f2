//! The audit trail: actions of operators, votes, their denials, and changed rules, in the log.

use futures::future::join_all;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use sidelock::tls::http_client;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::pod::Pod;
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
    for name in ["ops", "app", "ann"] {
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

/// Waits until the first node has logged so many records.
async fn until_records(cluster: &TestCluster, count: usize) -> Vec<Value> {
    let all = async || Some(records(&cluster.read_log(1))).filter(|it| it.len() >= count);
    until(&format!("{count} records"), all).await
}

/// A field that has JSON as text.
fn parsed(record: &Value, field: &str) -> Value {
    let text = record[field].as_str().unwrap_or("null");
    serde_json::from_str(text).expect("JSON")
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
    // The record of a changed rule precedes that of its request.
    let sequences = [2, 4, 5, 7, 8, 9];
    for ((method, path, body, object, result), sequence) in steps.into_iter().zip(sequences) {
        send(&cluster, "ops", &method, path, body.clone()).await;
        let record = record(&cluster, 1, sequence).await;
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
    let record = record(&cluster, 1, 10).await;
    assert_has(&record, &json!({"caller": null, "result": "denied"}));
    let body = record["body"].as_str().unwrap();
    assert!(body.len() < 5_000 && body.ends_with('…'), "{body}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_change_names_its_operator_only_if_a_node_has_sent_it() {
    let cluster = cluster(1).await;
    let by_node = json!({"caller": "ops", "via": "node sidelock-core", "result": "succeeded"});
    let by_app = json!({"caller": "app", "via": null, "result": "denied"});
    for (sequence, sender, expected) in [(2, "core", &by_node), (3, "app", &by_app)] {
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
        assert_has(&record(&cluster, 1, sequence).await, expected);
    }
    let change = record(&cluster, 1, 1).await;
    assert_has(&change, &by_node);
    assert_eq!(change["action"], "policy added");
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_a_thousand_policies_has_its_own_whole_record() {
    let cluster = cluster(1).await;
    let apply = async |items: &[Value]| {
        let body = json!({ "items": items });
        assert_eq!(
            send(&cluster, "ops", &Method::PUT, "/v1/policies", body).await,
            204
        );
    };
    let policy =
        |number| json!({"prefix": format!("{number:04}/"), "description": "d".repeat(400)});
    let mut first: Vec<_> = (0..1_000).map(policy).collect();
    let validators: Vec<_> = (0..64).map(|it| format!("{it:01000}")).collect();
    first[999]["consent"] = json!({"validators": validators, "needed": 1, "within_ms": 60_000});
    let second: Vec<_> = (1..=1_000).map(policy).collect();
    for items in [&first, &second, &second] {
        apply(items).await;
    }

    let none = &Value::Null;
    let request = ("PUT /v1/policies", none, none);
    let added = first.iter().map(|it| ("policy added", none, it));
    let expected = added.chain([
        request,
        ("policy deleted", &first[0], none),
        ("policy changed", &first[999], &second[998]),
        ("policy added", none, &second[999]),
        request,
        request,
    ]);
    let records = until_records(&cluster, 1_006).await;
    for (record, (action, before, after)) in records.iter().zip(expected) {
        let prefix = before.get("prefix").or(after.get("prefix"));
        let fields =
            json!({"caller": "ops", "action": action, "object": prefix, "result": "succeeded"});
        assert_has(record, &fields);
        assert_eq!(
            (&parsed(record, "before"), &parsed(record, "after")),
            (before, after)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_concurrent_change_starts_from_the_one_before_it() {
    let cluster = cluster(1).await;
    let changes = (1..=8).flat_map(|number| {
        let set = json!({"items": [{"prefix": "a/", "max_waiters": number}]});
        let closure = json!({"prefix": "a/", "reason": "rebuild", "grace_ms": number});
        [
            send(
                &cluster,
                "ops",
                &Method::PUT,
                "/v1/policies/a%2F",
                json!({"lock_delay_ms": number}),
            ),
            send(&cluster, "ops", &Method::PUT, "/v1/policies", set),
            send(&cluster, "ops", &Method::POST, "/v1/closures", closure),
        ]
    });
    assert_eq!(join_all(changes).await, [204, 204, 201].repeat(8));
    let cycle = json!({"after": ["a/"]});
    let refused = send(&cluster, "ops", &Method::PUT, "/v1/policies/a%2F", cycle).await;
    assert!((400..500).contains(&refused), "{refused}");
    for path in ["/v1/policies/a%2F", "/v1/closures/a%2F"] {
        assert_eq!(
            send(&cluster, "ops", &Method::DELETE, path, Value::Null).await,
            204
        );
    }

    let records = until_records(&cluster, 2 * 26 + 1).await;
    for (kind, count) in [("policy ", 17), ("closure ", 9)] {
        let is_of_kind = |it: &&Value| it["action"].as_str().unwrap().starts_with(kind);
        let changes: Vec<_> = records.iter().filter(is_of_kind).collect();
        assert_eq!(changes.len(), count, "{changes:?}");
        let mut rule = &Value::Null;
        for change in changes {
            assert_eq!(&change["before"], rule);
            assert_ne!(&change["after"], rule);
            rule = &change["after"];
        }
        assert!(rule.is_null(), "the last change deletes {rule}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_is_recorded_although_its_caller_has_hung_up() {
    let cluster = cluster(3).await;
    let ops = cluster.certificates().credentials(Some("ops"));
    let patience = std::time::Duration::from_millis(500);
    let record = until("the record of the change", async || {
        let leader = cluster.leader().await;
        let followers = || (1..=3).filter(|node| *node != leader);
        // No attempt can commit while its caller waits.
        followers().for_each(|node| cluster.signal(node, Signal::STOP));
        let url = cluster.url(leader, "/v1/policies/a");
        let change = send_to_node(&ops, Method::PUT, &url, Some(json!({"limit": 2})));
        tokio::time::timeout(patience, change).await.ok();
        followers().for_each(|node| cluster.signal(node, Signal::CONT));
        // Gives the cluster time to commit, by a request that waits for a quorum.
        send_to_node(
            &ops,
            Method::GET,
            &format!("{url}?consistency=linearizable"),
            None,
        )
        .await;
        let mut records = (1..=3).flat_map(|node| records(&cluster.read_log(node)));
        records.find(|it| it["action"] == "policy added")
    });
    let expected = json!({"caller": "ops", "after": r#"{"prefix":"a","limit":2}"#});
    assert_has(&record.await, &expected);
}

async fn vote(pod: &Pod, id: &str, approves: bool) -> u16 {
    let body = json!({"approve": approves, "reason": "see the backup"});
    let path = format!("/v1/claims/{id}/consent");
    pod.request(Method::POST, &path, Some(body)).await.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_vote_names_its_voter_claim_locks_and_reason() {
    let cluster = cluster(1).await;
    let policy = json!({"consent": {"validators": ["ann"], "needed": 1, "within_ms": 600_000}});
    assert_eq!(
        send(
            &cluster,
            "ops",
            &Method::PUT,
            "/v1/policies/prod%2F",
            policy
        )
        .await,
        204
    );
    let pod = async |name| cluster.pod().certificate(name).start().await;
    let (app, ops, ann) = (pod("app").await, pod("ops").await, pod("ann").await);
    let mut sequence = 2;
    for approves in [true, false] {
        let (secret, lock) = (
            format!("{approves}-0123456789-hush"),
            format!("prod/{approves}"),
        );
        let claim = json!({"lock": lock, "durable": true, "queue": true, "ttl_ms": 600_000});
        assert_eq!(app.put(&secret, claim).await.status, 202);
        let (_, list) = ann.request(Method::GET, "/v1/consents", None).await;
        let id = list["items"][0]["claim_id"].as_str().unwrap();
        for (pod, caller, status, result) in [
            (&app, "app", 403, "denied"),
            (&ops, "ops", 403, "denied"),
            (&ann, "ann", 204, "succeeded"),
        ] {
            assert_eq!(vote(pod, id, approves).await, status);
            sequence += 1;
            let record = record(&cluster, 1, sequence).await;
            assert_eq!(record["action"], "POST /v1/claims/{claim_id}/consent");
            let expected =
                json!({"caller": caller, "object": id, "claimant": "app", "result": result});
            assert_has(&record, &expected);
            assert_eq!(parsed(&record, "locks"), json!([lock]));
            let body = json!({"approve": approves, "reason": "see the backup"});
            assert_eq!(parsed(&record, "body"), body);
        }
        assert_eq!(vote(&ann, &secret, approves).await, 404);
        sequence += 1;
        let expected = json!({"caller": "ann", "locks": null, "result": "failed"});
        assert_has(&record(&cluster, 1, sequence).await, &expected);
    }
    assert!(!cluster.read_log(1).contains("hush"));
}
