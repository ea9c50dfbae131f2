//! A waiting call gives its connection back, and gets its response on the client's stream.

use std::future::Future;
use std::pin::{pin, Pin};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use sidelock_client::{Client, Lock, LockError, Request, FOREVER};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::relay::{Relay, Route};
use crate::renewal::runtime;
use crate::server::Server;

const ACCEPTED: &str = "HTTP/1.1 202";
const HOUR: Duration = Duration::from_secs(3_600);

pub fn endless(name: &str) -> Request {
    Request::new(name).wait(FOREVER).ttl(HOUR)
}

pub async fn await_queue(client: &Client, name: &str, length: u64) {
    while client.read(name).await.unwrap().queue_length != length {
        sleep(Duration::from_millis(5)).await;
    }
}

fn begin(client: Client, request: Request) -> JoinHandle<Result<Lock, LockError>> {
    tokio::spawn(async move { client.lock(request).await })
}

/// Polls the call until the relay has passed its 202 on, and the call has read it.
async fn until_accepted(relay: &Relay, mut call: Pin<&mut impl Future>) {
    tokio::select! {
        _ = &mut call => panic!("the call does not wait"),
        () = relay.has_seen(1, ACCEPTED) => {}
    }
    tokio::task::yield_now().await; // lets the runtime look at its sockets
    assert!(timeout(Duration::ZERO, call).await.is_err());
}

fn path(request: &str) -> &str {
    request.split([' ', '?']).nth(1).unwrap()
}

#[tokio::test]
async fn a_refusal_on_the_stream_names_the_holder() {
    let server = Server::start();
    let (relay, _held) = (Relay::to(&server), server.client().lock(Request::new("a").owner("billing")).await.unwrap());
    let error = relay.client().lock(Request::new("a").wait(Duration::from_secs(3))).await.unwrap_err();
    relay.has_seen(1, ACCEPTED).await;
    assert_eq!((&*error.code, error.retryable, error.trace_id.is_some()), ("wait-timeout", true, true));
    assert_eq!(error.holder.unwrap().owner.as_deref(), Some("billing"));
}

#[tokio::test]
async fn an_outcome_may_overtake_its_202() {
    let server = Server::start();
    let (url, held) = (server.url.clone(), server.client().lock("a").await.unwrap());
    let relay = Relay::start(move |request| match request.starts_with("PUT") {
        true => Route::Unanswered(url.clone()),
        false => Route::To(url.clone()),
    });
    let call = begin(relay.client(), endless("a"));
    relay.has_seen(1, ACCEPTED).await;
    held.release().await.unwrap();
    call.await.unwrap().unwrap().check().unwrap();
    assert_eq!(relay.requests("PUT").len(), 1);
}

#[tokio::test]
async fn a_dropped_call_is_abandoned_and_deleted() {
    let server = Server::start();
    let (client, _held) = (server.client(), server.client().lock("a").await.unwrap());
    for request in [endless("a"), endless("a").durable()] {
        let relay = Relay::to(&server);
        until_accepted(&relay, pin!(relay.client().lock(request))).await;
        let claim = path(&relay.requests("PUT")[0]).to_owned();
        relay.has_seen(1, &format!(r#"{{"abandon":["{}"]}}"#, claim.trim_start_matches("/v1/claims/"))).await;
        relay.has_seen(1, &format!("DELETE {claim}?unused=true")).await;
        await_queue(&client, "a", 0).await;
    }
}

#[tokio::test]
async fn a_release_waits_for_an_earlier_cancellation_of_its_own_lock_but_not_for_ever() {
    let server = Server::start();
    let url = server.url.clone();
    let relay = Relay::start(move |request| match request.starts_with("POST /v1/clients/") {
        true => Route::Unanswered(url.clone()),
        false => Route::To(url.clone()),
    });
    let held = relay.client().lock(endless("a").durable()).await.unwrap();
    until_accepted(&relay, pin!(relay.client().lock(endless("a")))).await;
    let began = Instant::now();
    held.release().await.unwrap();
    assert!(began.elapsed() > Duration::from_millis(200));
    // On a busy machine, only some releases are quick.
    for _ in 0..40 {
        let other = relay.client().lock(endless("b").durable()).await.unwrap();
        let began = Instant::now();
        other.release().await.unwrap();
        if began.elapsed() < Duration::from_millis(200) {
            return;
        }
    }
    panic!("the release of another lock waits too");
}

#[tokio::test]
async fn a_release_by_id_waits_for_earlier_cancellations() {
    let server = Server::start();
    let url = server.url.clone();
    let relay = Relay::start(move |request| match request.starts_with("POST /v1/clients/") {
        true => Route::Unanswered(url.clone()),
        false => Route::To(url.clone()),
    });
    let held = relay.client().lock(endless("a").durable()).await.unwrap();
    until_accepted(&relay, pin!(relay.client().lock(endless("a")))).await;
    let began = Instant::now();
    relay.client().release(held.claim_id()).await.unwrap();
    assert!(began.elapsed() > Duration::from_millis(200));
}

#[tokio::test]
async fn only_one_release_in_a_second_waits_for_cancellations_while_another_call_wants_the_lock() {
    let server = Server::start();
    // On a busy machine, only some releases are quick.
    for _ in 0..10 {
        let url = server.url.clone();
        let relay = Relay::start(move |request| match request.starts_with("POST /v1/clients/") {
            true => Route::Unanswered(url.clone()),
            false => Route::To(url.clone()),
        });
        let (client, request) = (relay.client(), endless("a").durable());
        let held = client.lock(request.clone()).await.unwrap();
        let mut cancelled = Box::pin(client.lock(endless("a")));
        until_accepted(&relay, cancelled.as_mut()).await;
        let next = begin(relay.client(), request.clone());
        relay.has_seen(2, ACCEPTED).await;
        let last = begin(relay.client(), request);
        relay.has_seen(3, ACCEPTED).await;
        client.read("a").await.unwrap(); // lets the call read its 202
        drop(cancelled);
        let began = Instant::now();
        held.release().await.unwrap();
        assert!(began.elapsed() > Duration::from_millis(200));
        let held = next.await.unwrap().unwrap();
        let began = Instant::now();
        held.release().await.unwrap();
        let took = began.elapsed();
        last.await.unwrap().unwrap().release().await.unwrap();
        if took < Duration::from_millis(200) {
            return;
        }
    }
    panic!("each release waits");
}

#[test]
fn the_end_of_a_runtime_frees_a_durable_grant_that_nobody_has_read() {
    let (server, app, rival) = (Server::start(), runtime(), runtime());
    let (relay, client) = (Relay::to(&server), server.client());
    let held = rival.block_on(client.lock("a")).unwrap();
    app.block_on(async {
        begin(relay.client(), endless("a").durable());
        relay.has_seen(1, ACCEPTED).await;
    });
    rival.block_on(held.release()).unwrap();
    assert_eq!(rival.block_on(client.read("a")).unwrap().state, "held");
    drop(app);
    rival.block_on(client.lock(Request::new("a").wait(Duration::from_secs(60)))).unwrap();
}

#[test]
fn a_call_that_outlives_its_runtime_fails() {
    let (server, app, other) = (Server::start(), runtime(), runtime());
    let (relay, _held) = (Relay::to(&server), other.block_on(server.client().lock("a")).unwrap());
    let client = relay.client();
    let mut call = pin!(client.lock(endless("a")));
    app.block_on(until_accepted(&relay, call.as_mut()));
    drop(app);
    other.block_on(relay.has_seen(1, "closed GET /v1/clients/"));
    assert!(other.block_on(call).unwrap_err().detail.contains("shut down"));
}

#[tokio::test]
async fn a_wait_keeps_its_claim_and_its_place_when_the_stream_breaks() {
    let server = Server::start();
    let (relay, client) = (Relay::to(&server), server.client());
    let held = client.lock("a").await.unwrap();
    let first = begin(relay.client(), endless("a"));
    relay.has_seen(1, ACCEPTED).await;
    let _second = begin(client.clone(), endless("a"));
    await_queue(&client, "a", 2).await;
    relay.cut_streams();
    relay.has_seen(2, ACCEPTED).await;
    held.release().await.unwrap();
    let claim = format!("/v1/claims/{}", first.await.unwrap().unwrap().claim_id());
    assert_eq!(relay.requests("PUT").iter().map(|it| path(it)).collect::<Vec<_>>(), [&claim, &claim]);
}

#[tokio::test]
async fn a_retired_stream_delivers_its_last_outcome_and_then_closes() {
    let (old, new) = (Server::start(), Server::start());
    let target = Arc::new(Mutex::new(old.url.clone()));
    let routed = target.clone();
    let relay = Relay::start(move |_| Route::To(routed.lock().unwrap().clone()));
    let held = old.client().lock("a").await.unwrap();
    let call = begin(relay.client(), endless("a").durable());
    relay.has_seen(1, ACCEPTED).await;
    target.lock().unwrap().clone_from(&new.url);
    let _keeps_the_session = relay.client().lock("b").await.unwrap();
    assert_eq!(relay.requests("GET /v1/clients/").len(), 2);
    held.release().await.unwrap();
    call.await.unwrap().unwrap().check().unwrap();
    assert_eq!(relay.requests("PUT").iter().filter(|it| it.contains("durable")).count(), 1);
    relay.has_seen(1, &format!("closed GET {}", path(&relay.requests("GET /v1/clients/")[0]))).await;
}

#[tokio::test]
async fn a_durable_claim_does_without_the_stream_at_a_second_sidecar() {
    let (with_stream, other) = (Server::start(), Server::start());
    let urls = [with_stream.url.clone(), other.url.clone()];
    let relay = Relay::start(move |request| Route::To(urls[usize::from(!request.contains("/events"))].clone()));
    let lock = relay.client().lock(Request::new("a").durable()).await.unwrap();
    lock.release().await.unwrap();
    let marks = |put: &String| (put.contains("?client="), put.contains("stream-outcome"));
    assert_eq!(relay.requests("PUT").iter().map(marks).collect::<Vec<_>>(), [(true, true), (false, false)]);
    assert_eq!(relay.requests("GET /v1/clients/").len(), 1);
}

#[tokio::test]
async fn at_an_older_sidecar_each_wait_blocks_outside_the_limit() {
    const WAITERS: u64 = 257;
    let server = Server::start();
    let (url, held) = (server.url.clone(), server.client().lock("a").await.unwrap());
    let relay = Relay::start(move |request| {
        *request = request.replace(", stream-outcomes", "");
        Route::To(url.clone())
    });
    let calls: Vec<_> =
        (0..WAITERS).map(|_| tokio::spawn(relay.client().with_lock(endless("a"), |_| async {}))).collect();
    await_queue(&server.client(), "a", WAITERS).await;
    held.release().await.unwrap();
    for call in calls {
        call.await.unwrap().unwrap();
    }
    assert!(!relay.requests("PUT").concat().contains("stream-outcome"));
}

#[tokio::test]
async fn a_sidecar_without_client_streams_ends_a_wait() {
    let relay = Relay::start(|_| Route::Respond("404 Not Found", r#"{"code":"not-found"}"#));
    let error = relay.client().lock(endless("a")).await.unwrap_err();
    assert_eq!((&*error.code, error.retryable), ("sidecar-unreachable", false));
    assert!(error.detail.contains("older than 0.2.0"), "{error}");
}

#[tokio::test]
async fn a_runtime_that_is_blocked_beyond_a_timeout_still_gets_the_response() {
    let server = Server::start();
    let client = server.client();
    let block = async { std::thread::sleep(Duration::from_secs(6)) };
    tokio::join!(biased; client.read("a"), block).0.unwrap();
}
