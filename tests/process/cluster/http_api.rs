//! A node answers like a sidecar, and its OpenAPI document has all its routes.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::http::client;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

async fn node() -> TestCluster {
    TestCluster::of(1).start().await
}

async fn sidecar(cluster: &TestCluster) -> Pod {
    cluster
        .pod()
        .flags(&["--no-delegations", "--operator-routes"])
        .start()
        .await
}

/// Removes what depends on the moment of a request.
fn timeless(mut body: Value) -> Value {
    match &mut body {
        Value::Array(items) => items.iter_mut().for_each(|it| *it = timeless(it.take())),
        Value::Object(fields) => {
            let varying = ["age_ms", "covers_ms", "held_ms", "why", "time", "trace_id"];
            fields.retain(|name, _| !varying.contains(&name.as_str()));
            fields.values_mut().for_each(|it| *it = timeless(it.take()));
        }
        _ => {}
    }
    body
}

#[tokio::test]
async fn sidecar_and_node_answer_the_same_reads_alike() {
    let cluster = node().await;
    cluster
        .put(1, "/v1/policies/p", &json!({ "owner": "me" }))
        .await;
    let pod = sidecar(&cluster).await;
    pod.take("one", "a").await;
    pod.take("two", "b/c").await;
    for (status, path) in [
        (200, "/v1/locks?limit=1&state=held&max_age_ms=60000"),
        (200, "/v1/locks?prefix=b&cursor=a&consistency=linearizable"),
        (200, "/v1/locks/b%2Fc?max_age_ms=60000"),
        (200, "/v1/locks/a?consistency=cached"),
        (200, "/v1/locks/a?wait_ms=20"),
        (200, "/v1/locks/a?wait_revision=0"),
        (200, "/v1/locks/a/why?consistency=linearizable"),
        (200, "/v1/locks/a/history?limit=5&consistency=linearizable"),
        (200, "/v1/locks/a/history?consistency=cached"),
        (200, "/v1/history?limit=1&consistency=linearizable"),
        (
            200,
            "/v1/history?cluster=main&prefix=b&after_revision=1&since_ms=600000",
        ),
        (200, "/v1/deadlocks?limit=5"),
        (200, "/v1/lock-order"),
        (200, "/v1/waits"),
        (200, "/v1/held-locks?sort=name&order=desc&search=a&limit=5"),
        (200, "/v1/deadlocks?group=cycle"),
        (200, "/v1/sessions?consistency=cached"),
        (
            200,
            "/v1/contention?scope=cluster&window=1h&consistency=available",
        ),
        (200, "/v1/policies?consistency=cached"),
        (200, "/v1/policies/p"),
        (404, "/v1/policies/none"),
        (400, "/v1/locks?limit=0"),
        (400, "/v1/locks/%FF"),
        (400, "/v1/locks/a?wait_ms=soon"),
        (400, "/v1/locks/a/events?limit=1"),
        (400, "/v1/history?consistency=strong"),
        (400, "/v1/contention?scope=world"),
        (400, "/v1/sessions?unknown=1"),
        (405, "/v1/locks/a/verify"),
    ] {
        let at_sidecar = pod.get(path).await;
        let at_node = cluster.get(1, path).await.expect("an answer");
        assert_eq!((at_sidecar.status, at_node.0), (status, status), "{path}");
        assert_eq!(timeless(at_sidecar.body), timeless(at_node.1), "{path}");
    }
    // Neither pretends to know what only the other knows.
    for path in ["/v1/contention?scope=pod", "/v1/history?cluster=other"] {
        assert_eq!(cluster.get(1, path).await.expect("an answer").0, 400);
    }
    let policies = pod.get("/v1/policies?consistency=linearizable").await;
    assert_eq!(policies.status, 400);
}

#[tokio::test]
async fn sidecar_and_node_verify_tokens_and_check_bodies_alike() {
    let cluster = node().await;
    let pod = sidecar(&cluster).await;
    let old = pod.take("old", "a").await["token"].take();
    pod.release("old").await;
    let new = pod.take("new", "a").await["token"].take();
    for (status, action, body) in [
        (200, "verify", json!({ "token": old })),
        (200, "verify", json!({ "token": new })),
        (400, "verify", json!({ "token": 0 })),
        (400, "verify", json!([1])),
        (400, "break", json!(["why", false])),
        (400, "break", json!({ "reason": "why", "force": "yes" })),
        (400, "break", json!({ "reason": "why", "forse": true })),
    ] {
        let path = format!("/v1/locks/a/{action}");
        let at_node = cluster.post(1, &path, &body).await;
        let at_sidecar = pod.send(Method::POST, &path, Some(body.clone())).await;
        assert_eq!((at_sidecar.status, at_node.0), (status, status), "{body}");
        assert_eq!(at_node.1["current"] == true, body["token"] == new, "{body}");
        assert_eq!(timeless(at_sidecar.body), timeless(at_node.1), "{body}");
    }
}

#[tokio::test]
async fn a_node_reports_a_change_to_long_polls_and_streams() {
    let cluster = node().await;
    let pod = sidecar(&cluster).await;
    pod.take("one", "a").await;
    let revision = pod.get("/v1/locks/a").await.body["revision"].take();
    let mut streams = Vec::new();
    for (path, event) in [("/v1/locks/a/events", "free"), ("/v1/history", "ended")] {
        let request = client().get(cluster.url(1, path));
        let request = request
            .header("accept", "text/event-stream")
            .timeout(std::time::Duration::from_secs(45));
        streams.push((request.send().await.expect("a stream"), event));
    }
    let path = format!("/v1/locks/a?wait_revision={revision}&wait_ms=3600000");
    let (polled, ()) = tokio::join!(cluster.get(1, &path), pod.release("one"));
    assert_eq!(polled.expect("an answer").1["state"], "free");
    for (mut stream, event) in streams {
        let mut text = String::new();
        while !text.contains(&format!("event: {event}\n")) {
            let chunk = stream.chunk().await.expect("in time").expect("no end");
            text += &String::from_utf8_lossy(&chunk);
        }
    }
}

#[tokio::test]
async fn a_node_takes_no_array_for_an_object() {
    let cluster = node().await;
    for (method, path, body) in [
        (Method::POST, "/v1/cluster/promote", json!([1])),
        (Method::POST, "/v1/closures", json!(["a", "why"])),
        (Method::POST, "/v1/fleet/slots/1/give-away", json!(["b", 1])),
        (
            Method::PUT,
            "/v1/policies/a",
            json!({ "ttl_ms": [1000, 2000] }),
        ),
    ] {
        let request = client().request(method, cluster.url(1, path)).json(&body);
        let response = request.send().await.expect("an answer");
        assert_eq!(response.status(), 400, "{path}");
        let problem = response.text().await.expect("a body");
        assert!(problem.contains("expected a JSON object"), "{problem}");
    }
}

#[tokio::test]
async fn a_node_answers_malformed_http_with_a_problem() {
    let cluster = node().await;
    let mut socket = TcpStream::connect(cluster.http(1)).await.expect("a socket");
    socket.write_all(b"not http\r\n\r\n").await.expect("sent");
    let mut response = String::new();
    in_time(socket.read_to_string(&mut response))
        .await
        .expect("text");
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    assert!(response.contains("\"invalid-request\""), "{response}");
}

#[tokio::test]
async fn the_document_of_a_node_has_exactly_its_routes() {
    let cluster = node().await;
    let (_, document) = cluster.get(1, "/openapi.json").await.expect("an answer");
    let mut documented = BTreeSet::new();
    for (path, item) in document["paths"].as_object().expect("paths") {
        let methods = item.as_object().expect("methods").keys();
        documented.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let mut served = BTreeSet::new();
    for path in sidelock::core::api_paths() {
        let request = client().patch(cluster.url(1, &path.replace(['{', '}'], "")));
        let response = request.send().await.expect("an answer");
        let allowed = response.headers()["allow"].to_str().expect("text");
        // The empty prefix needs a route of its own.
        let prefix = if path != "/" && path.ends_with('/') {
            "{prefix}"
        } else {
            ""
        };
        let methods = allowed.split(',').filter(|method| *method != "HEAD");
        served.extend(methods.map(|method| format!("{method} {path}{prefix}")));
    }
    assert_eq!(served, documented);
    let stored = std::fs::read("openapi/node.json").expect("the file");
    let stored: Value = serde_json::from_slice(&stored).expect("JSON");
    assert!(stored == document, "run `make openapi`");
}
