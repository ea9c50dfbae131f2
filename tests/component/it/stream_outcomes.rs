//! A claim that has to wait gives its connection back, and gets its response on the client's stream.

use serde_json::{Value, json};
use sidelock_sidecar::service::Sidecar;
use tokio::io::AsyncWriteExt;

use crate::claims::{delete, get, put, until_queued, until_state};
use crate::client_streams::{open, renew, take};
use crate::events::{EVENTS, Stream};
use crate::support::{Answer, Cluster, Served, read_answer, request};

const DAY_MS: u64 = 86_400_000;

/// The claim id is also the request id.
async fn put_for(served: &Served, client: &str, id: &str, body: &Value) -> Answer {
    let path = format!("/v1/claims/{id}?client={client}");
    let prefer = format!("prefer: candidate, stream-outcome={id}, claim-connections=64\r\n");
    served
        .send_with("PUT", &path, &prefer, &body.to_string())
        .await
}

async fn begin_wait(served: &Served, client: &str, id: &str, body: &Value) {
    let answer = put_for(served, client, id, body).await;
    assert_eq!((answer.status, answer.body.as_str()), (202, ""));
    assert_eq!(answer.header("preference-applied"), Some("stream-outcome"));
}

/// The status and the body, from the response or from the stream.
async fn decision(served: &Served, stream: &mut Stream, id: &str, body: &Value) -> (u64, Value) {
    let answer = put_for(served, "k", id, body).await;
    if answer.status != 202 {
        return (answer.status.into(), answer.json());
    }
    let outcome = stream.data_with("request_id").await;
    assert_eq!(outcome["request_id"], id);
    let status = outcome["status"].as_u64().expect("a number");
    (status, outcome["body"].clone())
}

fn waiter(lock: &str, durable: bool) -> Value {
    json!({"lock": lock, "durable": durable, "ttl_ms": DAY_MS, "wait_forever": true})
}

async fn until_stream_has_ended(served: &Served, client: &str) {
    let path = format!("/v1/clients/{client}/renew");
    while served.send("POST", &path, "{}").await.status != 404 {}
}

async fn occupy(served: &Served, lock: &str) {
    take(served, lock, json!({"lock": lock, "ttl_ms": DAY_MS})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_confirms_only_the_preferences_that_its_client_has_sent() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let all = ["require-renewals, stream-outcomes", "stream-outcomes"];
    for (number, sent) in all.into_iter().chain(["require-renewals"]).enumerate() {
        let path = format!("/v1/clients/{number}/events");
        let headers = format!("{EVENTS}prefer: {sent}\r\n");
        let stream = Stream::open(&served, "GET", &path, &headers, "").await;
        let line = format!("preference-applied: {sent}\r\n");
        assert!(stream.head.contains(&line), "{}", stream.head);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn more_claims_wait_than_there_are_connections_and_are_granted_in_order() {
    let cluster = Cluster::start().await;
    let served = Served::with_sockets(cluster.driver.clone(), Default::default(), 16).await;
    let mut stream = open(&served, "k").await;
    occupy(&served, "a").await;
    for number in 0..20 {
        let body = waiter("a", number % 2 == 1);
        begin_wait(&served, "k", &format!("w{number}"), &body).await;
        until_queued(&served, "a", number + 1).await;
    }
    let mut holder = "a".to_owned();
    for number in 0..20 {
        let released = delete(&served, &format!("{holder}?client=k")).await;
        assert_eq!(released.status, 204);
        holder = format!("w{number}");
        let outcome = stream.data_with("request_id").await;
        assert_eq!(outcome["request_id"], holder);
        assert_eq!(outcome["status"], 201);
        assert_eq!(outcome["body"]["claim_id"], holder);
    }
    let metrics = served.send("GET", "/metrics", "").await.body;
    let count = r#"{route="/v1/claims/{claim_id}",method="PUT",status="201"} 21"#;
    assert!(metrics.contains(count), "{metrics}");
    assert!(!metrics.contains(r#"status="202""#), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_spare_connections_even_the_grant_of_a_free_lock_comes_on_the_stream() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    let prefer = "prefer: stream-outcome=r, claim-connections=1\r\n";
    let (path, body) = ("/v1/claims/a?client=k", r#"{"lock":"a"}"#);
    assert_eq!(
        served.send_with("PUT", path, prefer, body).await.status,
        202
    );
    assert_eq!(stream.data_with("request_id").await["status"], 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_the_problem_of_a_blocking_request() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    occupy(&served, "a").await;
    let body = json!({"lock": "a", "wait_ms": 1_500});
    let blocking = put(&served, "b", body.clone()).await;
    let blocking = blocking.problem(409, "wait-timeout");
    let (status, streamed) = decision(&served, &mut stream, "b", &body).await;
    assert_eq!(status, 409);
    for field in ["code", "instance", "retryable", "holder", "lock"] {
        assert_eq!(streamed[field], blocking[field], "{field}");
    }

    let owned = |lock: &str, owner: &str| json!({"lock": lock, "owner": owner, "ttl_ms": DAY_MS, "wait_forever": true});
    take(&served, "x1", owned("x", "one")).await;
    take(&served, "y2", owned("y", "two")).await;
    begin_wait(&served, "k", "y1", &owned("y", "one")).await;
    until_queued(&served, "y", 1).await;
    let (status, refusal) = decision(&served, &mut stream, "x2", &owned("x", "two")).await;
    assert_eq!((status, &refusal["code"]), (409, &json!("deadlock")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_ends_when_it_is_abandoned_or_deleted_or_its_stream_is_closed() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    occupy(&served, "a").await;
    for durable in [false, true] {
        let client = if durable { "other" } else { "k" };
        let mut stream = open(&served, client).await;
        let ids = ["abandoned", "deleted", "closed"].map(|id| format!("{id}-{durable}"));
        for id in [&ids[0], &ids[0], &ids[1], &ids[2]] {
            begin_wait(&served, client, id, &waiter("a", durable)).await;
        }
        until_queued(&served, "a", 3).await;
        let path = format!("/v1/clients/{client}/renew");
        let abandon = json!({"abandon": [ids[0]]}).to_string();
        assert_eq!(served.send("POST", &path, &abandon).await.status, 200);
        until_queued(&served, "a", 2).await;
        delete(&served, &format!("{}?unused=true", ids[1])).await;
        let outcome = stream.data_with("request_id").await;
        assert_eq!(outcome["request_id"], ids[1]);
        assert_eq!(outcome["status"], 410);
        drop(stream);
        until_queued(&served, "a", 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_still_has_its_connection_gets_no_grant_after_its_stream_is_closed() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let stream = open(&served, "k").await;
    occupy(&served, "a").await;
    let body = waiter("a", false);
    tokio::join!(begin_wait(&served, "k", "b", &body), async {
        until_queued(&served, "a", 1).await;
        drop(stream);
        until_stream_has_ended(&served, "k").await;
        delete(&served, "a").await;
    });
    take(&served, "next", body).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_on_the_stream_is_bound_to_it() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    occupy(&served, "a").await;
    begin_wait(&served, "k", "b", &waiter("a", false)).await;
    delete(&served, "a").await;
    assert_eq!(stream.data_with("request_id").await["status"], 201);
    let renewed = renew(&served, json!({"claims": ["b"]})).await;
    assert_eq!(renewed["ended"], json!({}));
    drop(stream);
    let end = until_state(&served, "b", "expired").await;
    assert_eq!(end["reason"], "stream-closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_that_has_crossed_its_cancellation_ends_with_the_process() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let headers = format!("{EVENTS}prefer: require-renewals, stream-outcomes\r\n");
    let mut stream = Stream::open(&served, "GET", "/v1/clients/k/events", &headers, "").await;
    for id in ["crossed", "lost"] {
        let (status, _) = decision(&served, &mut stream, id, &waiter(id, false)).await;
        assert_eq!(status, 201);
    }
    renew(&served, json!({"claims": ["lost"]})).await;
    renew(&served, json!({"abandon": ["crossed", "lost"]})).await;
    drop(stream);
    let end = until_state(&served, "crossed", "expired").await;
    assert_eq!(end["reason"], "stream-closed");
    assert_eq!(get(&served, "/v1/claims/lost").await["state"], "granted");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_cut_stream_a_grant_goes_to_the_repeated_request_or_is_released() {
    for durable in [false, true] {
        cut_a_stream_with_waiters(durable).await;
    }
}

async fn cut_a_stream_with_waiters(durable: bool) {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let headers = format!("{EVENTS}via: 1.1 proxy\r\n");
    let cut = Stream::open(&served, "GET", "/v1/clients/cut/events", &headers, "").await;
    let mut stream = open(&served, "k").await;
    for lock in ["repeated", "gone"] {
        occupy(&served, lock).await;
        begin_wait(&served, "cut", &format!("w-{lock}"), &waiter(lock, durable)).await;
        until_queued(&served, lock, 1).await;
    }
    // The repetition comes first here, so that the test does not race the timeout.
    begin_wait(&served, "k", "w-repeated", &waiter("repeated", durable)).await;
    drop(cut);
    until_stream_has_ended(&served, "cut").await;
    for lock in ["repeated", "gone"] {
        delete(&served, lock).await;
    }
    assert_eq!(stream.data_with("request_id").await["status"], 201);
    take(&served, "next", waiter("gone", false)).await;
    let repeated = get(&served, "/v1/claims/w-repeated").await;
    assert_eq!(repeated["state"], "granted");
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_wait_for_a_client_that_does_not_read() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    occupy(&served, "a").await;
    let body = json!({"lock": "a", "mode": "shared", "ttl_ms": DAY_MS, "wait_forever": true});
    let ids = Vec::from_iter((0..600).map(|number| format!("w{number}")));
    for ids in ids.chunks(100) {
        let waits = ids.iter().map(|id| begin_wait(&served, "k", id, &body));
        futures::future::join_all(waits).await;
    }
    until_queued(&served, "a", 600).await;
    delete(&served, "a").await;
    until_queued(&served, "a", 0).await;
    let mut missing = std::collections::BTreeSet::from_iter(ids);
    while !missing.is_empty() {
        let outcome = stream.data_with("request_id").await;
        assert_eq!(outcome["status"], 201);
        assert!(missing.remove(outcome["request_id"].as_str().unwrap()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_sidecar_refuses_a_wait_at_once_and_keeps_the_earlier_ones() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    occupy(&served, "a").await;
    begin_wait(&served, "k", "first", &waiter("a", false)).await;
    until_queued(&served, "a", 1).await;
    let budget = cluster.driver.memory_budget();
    budget.set_limit(Some(1));
    for (id, lock) in [("second", "a"), ("other", "b")] {
        let (status, refusal) = decision(&served, &mut stream, id, &waiter(lock, false)).await;
        assert_eq!((status, &refusal["code"]), (429, &json!("overloaded")));
    }
    budget.set_limit(None);
    delete(&served, "a").await;
    assert_eq!(stream.data_with("request_id").await["request_id"], "first");
    until_queued(&served, "a", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_for_lack_of_memory_frees_its_connection() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let _stream = open(&served, "k").await;
    let mut socket = served.connect().await;
    let mut send = async |request: String| {
        socket.write_all(request.as_bytes()).await.unwrap();
        read_answer(&mut socket).await.expect("a response")
    };
    assert_eq!(send(request("GET", "/livez", "", "")).await.status, 200);
    cluster.driver.memory_budget().set_limit(Some(1));
    let (path, prefer) = ("/v1/claims/a?client=k", "prefer: stream-outcome=r\r\n");
    let refusal = send(request("PUT", path, prefer, r#"{"lock":"a"}"#)).await;
    let detail = &refusal.problem(429, "overloaded")["detail"];
    assert!(detail.as_str().unwrap().contains("has no room"), "{detail}");
    assert_eq!(refusal.header("connection"), Some("close"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_budget_too_small_for_connected_waits_sends_outcomes_on_the_stream() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    cluster.driver.memory_budget().set_limit(Some(200 << 10));
    begin_wait(&served, "k", "a", &waiter("a", false)).await;
    assert_eq!(stream.data_with("request_id").await["status"], 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiters_for_one_lock_leave_memory_for_the_next_lock_of_its_holder() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    occupy(&served, "a").await;
    cluster.driver.memory_budget().set_limit(Some(2 << 20));
    let (prefer, body) = (
        "prefer: stream-outcome=r\r\n",
        waiter("a", false).to_string(),
    );
    for number in 0..400 {
        let path = format!("/v1/claims/w{number}?client=k");
        served.send_with("PUT", &path, prefer, &body).await;
    }
    let refusal = stream.data_with("request_id").await;
    assert_eq!(refusal["body"]["code"], "overloaded");
    for id in ["b", "c", "d"] {
        let answer = put_for(&served, "k", id, &waiter(id, false)).await;
        assert!(answer.status < 300, "{}", answer.body);
        until_state(&served, id, "granted").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiters_of_one_client_leave_places_in_the_queue_for_other_programs() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    occupy(&served, "a").await;
    let (prefer, body) = (
        "prefer: stream-outcome=r\r\n",
        waiter("a", false).to_string(),
    );
    for number in 0..=9_000 {
        let path = format!("/v1/claims/w{number}?client=k");
        served.send_with("PUT", &path, prefer, &body).await;
    }
    let refusal = stream.data_with("request_id").await;
    assert_eq!(refusal["body"]["code"], "overloaded");
    until_queued(&served, "a", 9_000).await;
    let queued = put(&served, "other", json!({"lock": "a", "queue": true})).await;
    assert_eq!(queued.status, 202, "{}", queued.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preference_that_cannot_be_followed_is_refused() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let _stream = open(&served, "k").await;
    for (query, id, body, advice) in [
        ("", "=r", r#"{"lock":"a"}"#, "`client`"),
        ("?client=k", "=r", r#"{"lock":"a","queue":true}"#, "`queue`"),
        ("?client=k", "", r#"{"lock":"a"}"#, "request id"),
        ("?client=k", r#"="r""#, r#"{"lock":"a"}"#, "quotation marks"),
        (
            "?client=k",
            "=r, claim-connections=many",
            r#"{"lock":"a"}"#,
            "whole number",
        ),
    ] {
        let (path, prefer) = (
            format!("/v1/claims/a{query}"),
            format!("prefer: stream-outcome{id}\r\n"),
        );
        let answer = served.send_with("PUT", &path, &prefer, body).await;
        answer.problem(400, "invalid-request");
        assert!(answer.body.contains(advice), "{}", answer.body);
    }
}
