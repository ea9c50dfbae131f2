//! Diagnostic operations, with a real node. The sidecar and the node must return the same.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::environment::has_passed_in_clean_process;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::{Answer, Cluster, Served, current, read_answer, request};

async fn put(served: &Served, id: &str, body: Value) -> Answer {
    let path = format!("/v1/claims/{id}");
    served.send("PUT", &path, &body.to_string()).await
}

async fn granted(served: &Served, id: &str, body: Value) {
    let answer = put(served, id, body).await;
    assert_eq!(answer.status, 201, "{}", answer.body);
}

async fn queued(served: &Served, id: &str, body: Value) {
    let answer = put(served, id, body).await;
    assert_eq!(answer.status, 202, "{}", answer.body);
}

pub async fn get(at: SocketAddr, path: &str) -> Answer {
    let mut socket = TcpStream::connect(at).await.expect("it listens");
    let bytes = request("GET", path, "", "");
    socket.write_all(bytes.as_bytes()).await.expect("it reads");
    read_answer(&mut socket).await.expect("it answers")
}

/// The response of the sidecar and the node, which must be the same apart from elapsed times.
async fn both(cluster: &Cluster, served: &Served, path: &str) -> Value {
    let mut bodies = Vec::new();
    for at in [served.addr, cluster.core.place(1).http] {
        let answer = current(|| get(at, path)).await;
        bodies.push(without_times(answer.json()));
    }
    assert_eq!(bodies[0], bodies[1], "{path}");
    bodies.swap_remove(0)
}

/// Removes the values that grow with time.
fn without_times(mut value: Value) -> Value {
    match &mut value {
        Value::Object(fields) => {
            fields.remove("held_ms");
            for (name, field) in fields.iter_mut() {
                let elapsed =
                    name == "why" && field.as_str().is_some_and(|it| it.contains(" for "));
                *field = match elapsed {
                    true => json!("held"),
                    false => without_times(field.take()),
                };
            }
        }
        Value::Array(items) => items
            .iter_mut()
            .for_each(|it| *it = without_times(it.take())),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    value
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_explained() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let free = both(&cluster, &served, "/v1/locks/orders%2F42/why").await;
    assert_eq!(free["state"], "free");
    assert_eq!(free["history"], json!([]));
    granted(&served, "c-1", json!({"lock": "orders/42"})).await;
    queued(&served, "c-2", json!({"lock": "orders/42", "queue": true})).await;
    queued(&served, "c-3", json!({"lock": "orders/42", "queue": true})).await;
    tokio::time::sleep(Duration::from_millis(20)).await; // time to be held for
    let why = served
        .send("GET", "/v1/locks/orders%2F42/why", "")
        .await
        .json();
    assert_eq!(why["name"], "orders/42");
    assert_eq!(why["state"], "held");
    assert_eq!(why["queue_length"], 2);
    let holder = &why["holders"][0];
    assert_eq!(holder["claim_id"], "c-1");
    assert_eq!(holder["identity"], "test");
    assert_eq!(holder["mode"], "exclusive");
    assert_eq!(holder["delegated"], false);
    let held = holder["held_ms"].as_u64().expect("a time");
    assert!((1..20_000).contains(&held), "{why}");
    let sentence = why["why"].as_str().expect("a sentence");
    assert!(
        sentence.starts_with("held by c-1 on test for "),
        "{sentence}"
    );
    assert!(
        sentence.ends_with("; 2 claims wait, next is c-2 on test"),
        "{sentence}"
    );
    assert_eq!(why["queue"][0]["position"], 1);
    assert_eq!(why["queue"][0]["waits_for"], json!(["c-1"]));
    assert_eq!(
        why["queue"][0]["why"],
        "waits for c-1, which holds the lock"
    );
    assert_eq!(why["queue"][1]["waits_for"], json!(["c-1", "c-2"]));
    let history: Vec<&Value> = why["history"].as_array().expect("records").iter().collect();
    assert!((1..=5).contains(&history.len()), "{why}");
    assert_eq!(history[0]["claim_id"], "c-3");
    assert_eq!(history[0]["event"], "queued");
    assert_eq!(why["consistency"], "linearizable");
    assert_eq!(why["sidelock_mode"], "normal");
    both(&cluster, &served, "/v1/locks/orders%2F42/why").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_is_listed_with_its_edges() {
    if has_passed_in_clean_process() {
        return;
    }
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let none = both(&cluster, &served, "/v1/deadlocks").await;
    assert_eq!(none["items"], json!([]));
    granted(&served, "a-1", json!({"lock": "a", "owner": "anna"})).await;
    granted(&served, "b-1", json!({"lock": "b", "owner": "bert"})).await;
    let wait = |lock, owner| json!({"lock": lock, "owner": owner, "queue": true});
    queued(&served, "a-2", wait("b", "anna")).await;
    let traced = format!(
        "traceparent: 00-{}-00f067aa0ba902b7-01\r\n",
        "4bf92f3577b34da6a3ce929d0e0e4736"
    );
    let body = json!({"lock": "a", "owner": "bert", "wait_ms": 20_000}).to_string();
    let refused = served
        .send_with("PUT", "/v1/claims/b-2", &traced, &body)
        .await;
    let problem = refused.problem(409, "deadlock");
    let listed = both(&cluster, &served, "/v1/deadlocks?limit=5").await;
    let item = &listed["items"][0];
    assert_eq!(item["victim"], "b-2");
    assert_eq!(item["edges"], problem["cycle"]);
    assert_eq!(
        item["edges"][0]["waiter"]["trace_id"],
        "4bf92f3577b34da6a3ce929d0e0e4736"
    );
    assert_eq!(item["edges"][0]["lock"], "a");
    assert_eq!(item["edges"][0]["held"], true);
    assert!(item["revision"].is_u64());
    for (at, path) in [
        (served.addr, "/v1/deadlocks?limit=0"),
        (cluster.core.place(1).http, "/v1/deadlocks?limit=0"),
        (served.addr, "/v1/waits?limit=1"),
        (served.addr, "/v1/held-locks?sort=size"),
        (served.addr, "/v1/held-locks?order=up"),
        (served.addr, "/v1/deadlocks?group=lock"),
        (cluster.core.place(1).http, "/v1/waits?limit=1"),
        (cluster.core.place(1).http, "/v1/waits?consistency=perhaps"),
        (cluster.core.place(1).http, "/v1/locks?state=free"),
    ] {
        let refused = get(at, path).await;
        assert_eq!(refused.status, 400, "{path}: {}", refused.body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inversion_is_reported_before_it_causes_a_deadlock() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for (id, lock, owner) in [
        ("a-1", "orders/1", "anna"),
        ("a-2", "stock/7", "anna"),
        ("b-1", "stock/3", "bert"),
        ("b-2", "orders/9", "bert"),
    ] {
        granted(&served, id, json!({"lock": lock, "owner": owner})).await;
    }
    let order = both(&cluster, &served, "/v1/lock-order").await;
    let edges: Vec<(&str, &str, u64, bool)> = order["items"]
        .as_array()
        .expect("edges")
        .iter()
        .map(|it| {
            let text = |name: &str| it[name].as_str().expect("text");
            let count = it["count"].as_u64().expect("a number");
            (text("before"), text("after"), count, it["inverted"] == true)
        })
        .collect();
    assert_eq!(
        edges,
        [("orders", "stock", 1, true), ("stock", "orders", 1, true)]
    );
    let inversion = &order["inversions"][0];
    assert_eq!(inversion["classes"], json!(["stock", "orders"]));
    assert_eq!(inversion["count"], 1);
    assert_eq!(inversion["sample"]["held"], "stock/3");
    assert_eq!(inversion["sample"]["taken"], "orders/9");
    assert_eq!(inversion["sample"]["claim_id"], "b-2");
    assert_eq!(inversion["sample"]["owner"], "bert");
    assert!(order.get("missed").is_none(), "{order}");
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_and_sessions_are_shown() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    granted(
        &served,
        "c-1",
        json!({"locks": [{"name": "a"}, {"name": "b"}]}),
    )
    .await;
    queued(
        &served,
        "c-2",
        json!({"lock": "a", "queue": true, "owner": "o"}),
    )
    .await;
    let waits = both(&cluster, &served, "/v1/waits").await;
    let edge = &waits["edges"][0];
    assert_eq!(waits["edges"].as_array().expect("edges").len(), 1);
    assert_eq!(edge["lock"], "a");
    assert_eq!(edge["waiter"]["claim_id"], "c-2");
    assert_eq!(edge["waiter"]["owner"], "o");
    assert_eq!(edge["blocker"]["claim_id"], "c-1");
    assert_eq!(
        (&edge["held"], &waits["truncated"]),
        (&json!(true), &json!(false))
    );
    let sessions = both(&cluster, &served, "/v1/sessions").await;
    let item = &sessions["items"][0];
    assert_eq!(item["identity"], "test");
    assert_eq!((&item["claims"], &item["waiting"]), (&json!(2), &json!(1)));
    assert_eq!(item["delegations"], 0);
    assert_eq!(item["sidecar_version"], env!("CARGO_PKG_VERSION"));
    assert!(
        item["session"].is_u64() && item["ttl_ms"].is_u64(),
        "{sessions}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_returns_locks_as_the_sidecar_does() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let body = json!({"lock": "jobs/1", "metadata": {"host": "h1"}, "value": "here"});
    granted(&served, "c-1", body).await;
    granted(
        &served,
        "c-2",
        json!({"lock": "pool", "permits": 2, "limit": 5}),
    )
    .await;
    queued(&served, "c-3", json!({"lock": "jobs/1", "queue": true})).await;
    let lock = both(&cluster, &served, "/v1/locks/jobs%2F1").await;
    assert_eq!(
        (&lock["state"], &lock["queue_length"]),
        (&json!("held"), &json!(1))
    );
    both(&cluster, &served, "/v1/locks/nobody").await;
    let listed = both(&cluster, &served, "/v1/locks").await;
    assert_eq!(listed["items"].as_array().expect("items").len(), 2);
    let page = both(&cluster, &served, "/v1/locks?limit=1").await;
    let cursor = page["next_cursor"]
        .as_str()
        .expect("more")
        .replace('/', "%2F");
    let rest = both(
        &cluster,
        &served,
        &format!("/v1/locks?limit=5&cursor={cursor}"),
    )
    .await;
    assert_eq!(rest["items"][0]["name"], "pool");
    let held = both(
        &cluster,
        &served,
        "/v1/locks?prefix=jobs%2F&state=contended",
    )
    .await;
    assert_eq!(held["items"].as_array().expect("items").len(), 1);
    let history = both(&cluster, &served, "/v1/locks/jobs%2F1/history?limit=1").await;
    assert_eq!(history["items"][0]["claim_id"], "c-3");
    let before = history["next_cursor"].as_str().expect("more");
    let path = format!("/v1/locks/jobs%2F1/history?cursor={before}");
    let older = both(&cluster, &served, &path).await;
    assert_eq!(older["items"][0]["claim_id"], "c-1");
    let cached = get(cluster.core.place(1).http, "/v1/locks?consistency=cached").await;
    assert_eq!(cached.header("sidelock-consistency"), Some("cached"));
    assert_eq!(cached.json()["items"][0]["consistency"], "cached");
}

/// How long locks are held or waited for.
const HELD: Duration = Duration::from_millis(400);
/// How much too low a node's times can be: it records the state of the lock table ten times a second.
const PRECISION: Duration = Duration::from_millis(250);

fn ms(value: &Value) -> Duration {
    Duration::from_millis(
        value
            .as_u64()
            .unwrap_or_else(|| panic!("not a time: {value}")),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_held_starts_again_after_a_release() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for round in 1..=3 {
        granted(&served, &format!("c-{round}"), json!({"lock": "orders/42"})).await;
        let path = format!("/v1/claims/c-{round}");
        assert_eq!(served.send("DELETE", &path, "").await.status, 204);
    }
    let began = BootClock.now();
    granted(&served, "again", json!({"lock": "orders/42"})).await;
    tokio::time::sleep(HELD).await;
    for at in [served.addr, cluster.core.place(1).http] {
        let why = current(|| get(at, "/v1/locks/orders%2F42/why"))
            .await
            .json();
        let holder = &why["holders"][0];
        assert_eq!(holder["claim_id"], "again", "{why}");
        let held = ms(&holder["held_ms"]);
        assert!(
            (HELD..=BootClock.now().since(began)).contains(&held),
            "{why}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_of_a_forced_break_has_the_time_held() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let began = BootClock.now();
    granted(&served, "c-1", json!({"lock": "a"})).await;
    tokio::time::sleep(HELD).await;
    let body = r#"{"reason":"stuck","force":true}"#;
    let broken = served.send("POST", "/v1/locks/a/break", body).await;
    assert_eq!(broken.json()["outcome"], "freed", "{}", broken.body);
    let most = BootClock.now().since(began);
    for at in [served.addr, cluster.core.place(1).http] {
        for path in ["/v1/locks/a/history", "/v1/locks/a/why"] {
            let history = current(|| get(at, path)).await.json();
            let items = history["items"]
                .as_array()
                .or(history["history"].as_array());
            let last = &items.expect("records")[0];
            assert_eq!(
                (&last["event"], &last["cause"]),
                (&json!("ended"), &json!("broken"))
            );
            let held = ms(&last["held_ms"]);
            assert!((HELD - PRECISION..=most).contains(&held), "{history}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contention_includes_current_waits() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    granted(&served, "c-1", json!({"lock": "a"})).await;
    queued(&served, "c-2", json!({"lock": "a", "queue": true})).await;
    tokio::time::sleep(HELD).await;
    // `cell` is the old name of `cluster`.
    for scope in ["pod", "cluster", "cell"] {
        let path = format!("/v1/contention?scope={scope}");
        let seen = get(served.addr, &path).await.json();
        let lock = &seen["items"][0];
        assert_eq!(
            (&lock["waiters"], &lock["waits"]),
            (&json!(1), &json!(1)),
            "{seen}"
        );
        assert!(ms(&lock["wait_max_ms"]) >= HELD - PRECISION, "{seen}");
        assert_eq!(lock["wait_max_ms"], lock["wait_ms"], "{seen}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_several_locks_counts_under_the_one_that_blocks_it() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let audit = json!({"lock": "shop", "app": {"service": "audit"}});
    granted(&served, "audit", audit).await;
    let refund = json!({"lock": "customer-0", "app": {"program": "refund.py"}});
    granted(&served, "refund", refund).await;
    for number in 0..3 {
        let locks = json!([{"name": format!("customer-{number}")}, {"name": "shop"}]);
        let body = json!({"locks": locks, "queue": true, "app": {"service": "transfer"}});
        queued(&served, &format!("transfer-{number}"), body).await;
    }
    let waiting = async || {
        let seen = current(|| get(served.addr, "/v1/contention?scope=cluster"))
            .await
            .json();
        assert!(seen["covers_ms"].as_u64() > Some(0), "{seen}");
        let items = seen["items"]
            .as_array()
            .expect("a list")
            .iter()
            .filter(|it| it["waiters"] != 0);
        let mut items = Vec::from_iter(items.map(|it| {
            format!("{} {} {}", it["lock"], it["waiters"], it["blocker"]).replace('"', "")
        }));
        items.sort();
        items
    };
    assert_eq!(waiting().await, ["customer-0 1 refund.py", "shop 2 audit"]);
    served.send("DELETE", "/v1/claims/refund", "").await;
    assert_eq!(waiting().await, ["shop 3 audit"]);

    let refusal = put(&served, "try", json!({"lock": "customer-1"}))
        .await
        .json();
    assert_eq!(
        (&refusal["code"], &refusal["holder"]["waiting"]),
        (&json!("lock-held"), &json!(true))
    );
    let detail = refusal["detail"].as_str().expect("a text");
    assert!(
        detail.contains("transfer on test waits ahead of you") && !detail.contains("held by"),
        "{detail}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explanation_follows_the_waits_of_the_holder() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    granted(&served, "c", json!({"lock": "stock", "owner": "restock"})).await;
    granted(&served, "b", json!({"lock": "orders", "owner": "shipping"})).await;
    queued(
        &served,
        "b-2",
        json!({"lock": "stock", "owner": "shipping", "queue": true}),
    )
    .await;
    assert_eq!(
        both(&cluster, &served, "/v1/locks/orders/why").await["chain"][0]["blocker"]["claim_id"],
        "c"
    );
    let why = get(served.addr, "/v1/locks/orders/why").await.json();
    let ending = "; shipping (b-2) itself waits for stock, held by restock (c) on test";
    assert!(
        why["why"].as_str().expect("a sentence").ends_with(ending),
        "{why}"
    );
}
