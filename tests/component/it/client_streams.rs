//! One stream for all claims of a client, and requests that a client interrupts.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::claims::{delete, get, put, until_queued, until_state};
use crate::events::{EVENTS, Stream};
use crate::support::{Cluster, Served, read_answer, request};

const DAY_MS: u64 = 86_400_000;

pub async fn open(served: &Served, client: &str) -> Stream {
    let path = format!("/v1/clients/{client}/events");
    let mut stream = Stream::open(served, "GET", &path, EVENTS, "").await;
    assert_eq!(stream.data_with("client_id").await["client_id"], client);
    stream
}

pub async fn renew(served: &Served, body: Value) -> Value {
    let answer = served
        .send("POST", "/v1/clients/k/renew", &body.to_string())
        .await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.json()
}

pub async fn take(served: &Served, id: &str, body: Value) {
    let answer = put(served, id, body).await;
    assert_eq!(answer.status, 201, "{}", answer.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_end_with_the_stream_of_their_client_unless_they_are_durable() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let stream = open(&served, "k").await;
    take(
        &served,
        "a?client=k",
        json!({"lock": "a", "ttl_ms": DAY_MS}),
    )
    .await;
    take(&served, "b", json!({"lock": "b", "ttl_ms": DAY_MS})).await;
    take(
        &served,
        "d?client=k",
        json!({"lock": "d", "ttl_ms": DAY_MS, "durable": true}),
    )
    .await;
    let renewed = renew(&served, json!({"claims": ["a", "b", "d", "x"]})).await;
    assert_eq!(
        renewed["ended"],
        json!({"d": "not-found", "x": "not-found"})
    );
    for id in ["a", "b"] {
        // The session's lease bounds the safe time.
        assert!((1..=10_000).contains(&renewed["safe_for_ms"][id].as_u64().unwrap()));
    }
    let [a, b] = ["a", "b"].map(|id| renewed["safe_for_ms"][id].as_u64().unwrap());
    assert_eq!(renewed["renew_in_ms"], a.min(b) / 3);
    drop(stream);
    for id in ["a", "b"] {
        assert_eq!(
            until_state(&served, id, "expired").await["reason"],
            "stream-closed"
        );
    }
    assert_eq!(get(&served, "/v1/claims/d").await["state"], "granted");
    put(&served, "e?client=k", json!({"lock": "e"}))
        .await
        .problem(404, "not-found");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stream_reports_each_end_that_the_client_has_not_caused() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    for id in ["own", "other", "broken"] {
        take(&served, &format!("{id}?client=k"), json!({"lock": id})).await;
    }
    assert_eq!(delete(&served, "own?client=k").await.status, 204);
    assert_eq!(delete(&served, "other").await.status, 204);
    assert_eq!(stream.data_with("claim_id").await["claim_id"], "other");
    served
        .send("POST", "/v1/locks/broken/break", r#"{"reason":"test"}"#)
        .await;
    assert_eq!(stream.data_with("claim_id").await["reason"], "broken");
    let renewed = renew(&served, json!({"claims": ["other", "broken"]})).await;
    assert_eq!(
        renewed["ended"],
        json!({"other": "released", "broken": "broken"})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_claim_ends_with_its_lease_and_others_outlive_theirs() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let mut stream = open(&served, "k").await;
    for id in ["kept", "lost"] {
        take(
            &served,
            &format!("{id}?client=k"),
            json!({"lock": id, "ttl_ms": 2000}),
        )
        .await;
    }
    renew(&served, json!({"abandon": ["lost"]})).await;
    renew(&served, json!({"claims": ["lost"]})).await; // a renewal that was overtaken
    let end = stream.data_with("claim_id").await;
    assert_eq!(
        (&end["claim_id"], &end["reason"]),
        (&json!("lost"), &json!("ttl-expired"))
    );
    assert_eq!(get(&served, "/v1/claims/kept").await["state"], "granted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_requires_renewals_loses_the_claims_that_it_stops_renewing() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let headers = format!("{EVENTS}prefer: require-renewals\r\n");
    let mut stream = Stream::open(&served, "GET", "/v1/clients/k/events", &headers, "").await;
    assert!(
        stream.head.contains("preference-applied: require-renewals"),
        "{}",
        stream.head
    );
    stream.data_with("client_id").await;
    for id in ["renewed", "frozen"] {
        take(
            &served,
            &format!("{id}?client=k"),
            json!({"lock": id, "ttl_ms": 5000}),
        )
        .await;
    }
    let renewals = async {
        loop {
            let renewed = renew(&served, json!({"claims": ["renewed"]})).await;
            assert_eq!(renewed["ended"], json!({}));
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let end = tokio::select! {
        () = renewals => unreachable!(),
        end = stream.data_with("claim_id") => end,
    };
    assert_eq!(
        [&end["claim_id"], &end["reason"]],
        ["frozen", "ttl-expired"]
    );
    assert_eq!(get(&served, "/v1/claims/renewed").await["state"], "granted");
    drop(stream);
    assert_eq!(
        until_state(&served, "renewed", "expired").await["reason"],
        "stream-closed"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_request_leaves_nothing_whenever_its_delete_arrives() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for durable in [false, true] {
        let lock = format!("job-{durable}");
        let body = json!({"lock": lock, "durable": durable, "ttl_ms": DAY_MS, "min_hold_ms": DAY_MS, "wait_forever": true});
        let [early, late, waiting, next] =
            ["early", "late", "waiting", "next"].map(|id| format!("{id}-{durable}"));
        let give_up = async |id: &str| delete(&served, &format!("{id}?unused=true")).await.status;
        assert_eq!(give_up(&early).await, 404);
        put(&served, &early, body.clone())
            .await
            .problem(410, "claim-lost");
        take(&served, &late, body.clone()).await;
        let (answer, status) = tokio::join!(put(&served, &waiting, body.clone()), async {
            until_queued(&served, &lock, 1).await;
            give_up(&waiting).await
        });
        assert_eq!((answer.status, status), (410, 204));
        assert_eq!((give_up(&late).await, give_up(&late).await), (204, 204));
        put(&served, &late, body).await.problem(410, "claim-lost");
        take(&served, &next, json!({"lock": lock})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_durable_claims_last_longer_than_a_day() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    take(&served, "a", json!({"lock": "a", "ttl_ms": DAY_MS})).await;
    take(
        &served,
        "d",
        json!({"lock": "d", "ttl_ms": DAY_MS, "durable": true, "min_hold_ms": 31 * DAY_MS}),
    )
    .await;
    let month = json!({"ttl_ms": 31 * DAY_MS}).to_string();
    served
        .send("POST", "/v1/claims/a/renew", &month)
        .await
        .problem(400, "invalid-request");
    let renewed = served
        .send("POST", "/v1/claims/d/renew", &month)
        .await
        .json();
    assert!(
        renewed["safe_for_ms"].as_u64() > Some(30 * DAY_MS),
        "{renewed}"
    );
    assert_eq!(delete(&served, "d").await.status, 204);
    put(&served, "e", json!({"lock": "d"}))
        .await
        .problem(409, "lock-held");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_sidecar_answers_all_that_a_holder_must_send() {
    let cluster = Cluster::start().await;
    let served = Served::with_sockets(cluster.driver.clone(), Default::default(), 16).await;
    let observer = cluster.serve().await;
    let _stream = open(&served, "k").await;
    let held = json!({"lock": "a", "ttl_ms": DAY_MS});
    take(&served, "a?client=k", held.clone()).await;
    // With the stream, the waiters take all eight connections. One that meets a closing connection is refused, and tries again.
    let mut waiting = Vec::new();
    while waiting.len() < 7 {
        let claim = request(
            "POST",
            "/v1/claims",
            "",
            r#"{"lock":"a","wait_ms":3600000}"#,
        );
        let (mut socket, mut byte) = (served.connect().await, [0]);
        socket.write_all(claim.as_bytes()).await.expect("it reads");
        tokio::select! {
            _ = until_queued(&observer, "a", waiting.len() as u64 + 1) => waiting.push(socket),
            _ = socket.peek(&mut byte) => {}
        }
    }
    put(&served, "new?client=k", held.clone())
        .await
        .problem(429, "overloaded");
    for path in ["/v1/claims", "/v1/claims/a?wait_ms=1000"] {
        served
            .send("GET", path, "")
            .await
            .problem(429, "overloaded");
    }

    assert_eq!(get(&served, "/v1/claims/a").await["state"], "granted");
    let repeated = put(&served, "a?client=k", held).await;
    let token = format!(
        r#"{{"token": {}}}"#,
        repeated.header("sidelock-token").expect("a grant")
    );
    assert_eq!(
        served
            .send("POST", "/v1/locks/a/verify", &token)
            .await
            .status,
        200
    );
    open(&served, "next").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crowd_of_new_connections_leaves_a_client_the_one_for_its_renewals() {
    let cluster = Cluster::start().await;
    let served = Served::with_sockets(cluster.driver.clone(), Default::default(), 16).await;
    let _stream = open(&served, "k").await;
    take(
        &served,
        "a?client=k",
        json!({"lock": "a", "ttl_ms": DAY_MS}),
    )
    .await;
    let renewal = request("POST", "/v1/clients/k/renew", "", r#"{"claims":["a"]}"#);
    let mut socket = served.connect().await;
    let mut renew = async || {
        socket.write_all(renewal.as_bytes()).await.unwrap();
        read_answer(&mut socket).await.expect("it is open").status
    };
    assert_eq!(renew().await, 200);
    let mut crowd = Vec::new();
    for _ in 0..64 {
        crowd.push(served.connect().await);
    }
    let closed = sidelock_testkit::cluster::wait::in_time(crowd[32].read(&mut [0])).await;
    assert!(matches!(closed, Ok(0) | Err(_)), "the sidecar is not full");
    assert_eq!(renew().await, 200);
}
