//! What apps see when a sidecar's memory budget or the table's quota is full.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use sidelock::platform::clock::BootClock;
use sidelock::platform::memory_budget::{MemoryBudget, MemoryUse};
use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock_testkit::cluster::wait::in_time;
use tokio::io::AsyncWriteExt;

use crate::redis::{RELEASE, Redis};
use crate::support::{Answer, Cluster, Served, request};

const BUDGET: usize = 1 << 20;

fn sidecar_with_budget(cluster: &Cluster) -> (Arc<FleetSidecar>, MemoryBudget) {
    let mut config = cluster.core.sidecar_config("small");
    let memory = MemoryBudget::new(Some(BUDGET));
    config.lock_manager.memory = memory.clone();
    (
        FleetSidecar::start(config, Arc::new(BootClock), None).expect("needs no directory"),
        memory,
    )
}

async fn claim(api: &Served, name: &str, is_durable: bool) -> Answer {
    let metadata = json!({"note": "x".repeat(100)});
    let body =
        json!({"lock": name, "ttl_ms": 600_000, "durable": is_durable, "metadata": metadata});
    api.send("PUT", &path(name), &body.to_string()).await
}

fn path(name: &str) -> String {
    format!("/v1/claims/{name}-0123456789abcdef")
}

async fn leak(api: &Served) -> Answer {
    for number in 0..1_000 {
        let answer = claim(api, &format!("leak{number}"), false).await;
        if answer.status >= 400 {
            return answer;
        }
    }
    panic!("no claim was refused");
}

async fn hold(api: &Served) {
    for (name, is_durable) in [("holder", false), ("durable", true)] {
        let answer = claim(api, name, is_durable).await;
        assert_eq!(answer.status, 201, "{}", answer.body);
    }
}

async fn renew_and_release(api: &Served) {
    for name in ["holder", "durable"] {
        let renewed = api.send("POST", &(path(name) + "/renew"), "{}").await;
        assert_eq!(renewed.json()["state"], "granted", "{}", renewed.body);
        assert_eq!(api.send("DELETE", &path(name), "").await.status, 204);
    }
}

async fn until(is_done: impl AsyncFn() -> bool) {
    let wait = async {
        while !is_done().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(30), wait).await;
    waited.expect("the state is reached");
}

fn error(reply: &Value) -> &str {
    reply["error"].as_str().unwrap_or_default()
}

#[tokio::test]
async fn claims_beyond_the_budget_are_refused_with_the_reason() {
    let cluster = Cluster::start().await;
    let (sidecar, memory) = sidecar_with_budget(&cluster);
    let api = Served::start(sidecar.clone()).await;
    let redis = Redis::start(sidecar, None).await;
    let mut client = redis.client().await;
    assert_eq!(
        client.call(&["SET", "k", "v", "NX", "PX", "600000"]).await,
        "OK"
    );
    let of_client = memory.used(MemoryUse::Connections);
    hold(&api).await;

    let mut number = 0;
    let problem = loop {
        // Closed connections keep their part of the budget for a moment, and would get the next one refused.
        until(async || memory.used(MemoryUse::Connections) <= of_client + BUDGET / 16).await;
        let answer = claim(&api, &format!("leak{number}"), false).await;
        if answer.status >= 400 {
            break answer.problem(429, "overloaded");
        }
        number += 1;
        assert!(number < 1_000, "no claim was refused");
    };
    assert!(memory.used(MemoryUse::Claims) > BUDGET * 3 / 4 - 2_000);
    assert_eq!(problem["largest_use"], "claims");
    assert_eq!(problem["budget_bytes"], BUDGET);
    claim(&api, "further", true)
        .await
        .problem(429, "overloaded");
    let long = "v".repeat(1_000);
    let refused = client.call(&["SET", "l", &long, "NX", "PX", "60000"]).await;
    assert!(error(&refused).starts_with("OOM "), "{refused}");
    let status = api.send("GET", "/v1/status", "").await.json();
    assert_eq!(status["memory"]["budget_bytes"], BUDGET);

    assert_eq!(client.call(&["PEXPIRE", "k", "60000"]).await, 1);
    assert_eq!(client.call(&["EVAL", RELEASE, "1", "k", "v"]).await, 1);
    renew_and_release(&api).await;
    until(async || claim(&api, "further", false).await.status == 201).await;
}

#[tokio::test]
async fn streams_beyond_the_budget_leave_room_for_renewals_and_releases() {
    let cluster = Cluster::start().await;
    let (sidecar, memory) = sidecar_with_budget(&cluster);
    let api = Served::start(sidecar).await;
    hold(&api).await;
    until(async || memory.used(MemoryUse::Connections) == 0).await;
    let mut streams = Vec::new();
    while memory.refusals(MemoryUse::Connections) == 0 {
        assert!(streams.len() < 100, "no connection was refused");
        let mut socket = api.connect().await;
        let stream = request("GET", &(path("holder") + "/events"), "", "");
        socket.write_all(stream.as_bytes()).await.unwrap();
        in_time(socket.readable()).await.unwrap();
        streams.push(socket);
    }
    claim(&api, "further", false)
        .await
        .problem(429, "overloaded");
    renew_and_release(&api).await;
    drop(streams);
    until(async || memory.used(MemoryUse::Connections) == 0).await;
}

#[tokio::test]
async fn an_identity_beyond_the_quota_is_refused_and_others_go_on() {
    let cluster = Cluster::with_quota(Some(64 << 10)).await;
    let node = async || {
        let url = cluster.core.url(1, "/v1/cluster");
        let answer = sidelock_testkit::cluster::http::client()
            .get(url)
            .send()
            .await;
        answer.unwrap().json::<Value>().await.unwrap()["table_usage"].take()
    };
    until(async || node().await["quota_bytes"] == 64 << 10).await;
    let api = cluster.serve().await;
    hold(&api).await;

    let problem = leak(&api).await.problem(429, "table-full");
    assert_eq!(problem["quota_bytes"], 64 << 10);
    claim(&api, "further", true)
        .await
        .problem(429, "table-full");
    let redis = Redis::start(cluster.driver.clone(), None).await;
    let long = "v".repeat(1_000);
    let refused = redis
        .client()
        .await
        .call(&["SET", "l", &long, "NX", "PX", "60000"])
        .await;
    assert!(error(&refused).starts_with("OOM "), "{refused}");
    let largest = node().await["identities"][0].take();
    assert_eq!(largest["identity"], "test");
    assert_eq!(largest["bytes"], problem["used_bytes"]);

    let other = cluster.serve_another("other").await;
    assert_eq!(claim(&other, "other", false).await.status, 201);
    renew_and_release(&api).await;
}
