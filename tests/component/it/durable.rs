//! Durable claims, with a real node and two sidecars.

use std::time::Duration;

use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock};
use tokio::io::AsyncWriteExt;

use crate::claims::{until_queued, until_state};
use crate::events::{EVENTS, Stream};
use crate::support::{Answer, Cluster, Served, current, request};

/// A claim id, and what others see of it.
const ID: &str = "key-to-the-claim-0123456789";
const SHOWN: &str = "key-to-t~";
/// Longer than anything here may take.
const MINUTE: u64 = 60_000;
/// A lease whose end a test awaits. Long enough for a few requests on a busy machine.
const SHORT: Duration = Duration::from_secs(5);

/// A cluster of one node with two sidecars.
struct Setup {
    one: Served,
    two: Served,
    cluster: Cluster,
}

impl Setup {
    async fn start() -> Self {
        let cluster = Cluster::start().await;
        Self {
            one: cluster.serve().await,
            two: cluster.serve_another("two").await,
            cluster,
        }
    }
}

fn path(id: &str) -> String {
    format!("/v1/claims/{id}")
}

/// The body of a request for a durable claim, with further fields.
fn durable(lock: &str, more: Value) -> Value {
    let mut body = json!({ "lock": lock, "durable": true, "ttl_ms": MINUTE });
    let more = more.as_object().expect("an object").clone();
    body.as_object_mut().expect("an object").extend(more);
    body
}

async fn put(served: &Served, id: &str, body: &Value) -> Answer {
    served.send("PUT", &path(id), &body.to_string()).await
}

/// Takes a claim, which must be granted.
async fn take(served: &Served, id: &str, body: &Value) -> Value {
    let answer = put(served, id, body).await;
    assert_eq!(answer.status, 201, "{}", answer.body);
    answer.json()
}

async fn get(served: &Served, id: &str) -> Value {
    let answer = served.send("GET", &path(id), "").await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.json()
}

async fn renew(served: &Served, id: &str, body: &Value) -> Answer {
    let path = format!("/v1/claims/{id}/renew");
    served.send("POST", &path, &body.to_string()).await
}

async fn delete(served: &Served, id: &str) -> Answer {
    served.send("DELETE", &path(id), "").await
}

fn ms(claim: &Value, field: &str) -> u64 {
    let value = claim[field].as_u64();
    value.unwrap_or_else(|| panic!("{field} in {claim}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sidecar_can_read_renew_and_release_a_durable_claim() {
    let Setup { one, two, .. } = &Setup::start().await;
    let taken = take(one, ID, &durable("a", json!({}))).await;
    assert_eq!(taken["durable"], true, "{taken}");
    assert_eq!(taken["local"], false, "{taken}");
    assert!(ms(&taken, "safe_for_ms") > 0, "{taken}");

    let read = get(two, ID).await;
    for field in ["claim_id", "state", "token", "locks", "durable"] {
        assert_eq!(read[field], taken[field], "{field} of {read}");
    }
    assert!((1..=MINUTE).contains(&ms(&read, "expires_in_ms")), "{read}");
    assert_eq!(read["safe_for_ms"], 0, "another sidecar took the claim");

    let renewed = renew(two, ID, &json!({ "ttl_ms": 2 * MINUTE })).await;
    assert_eq!(renewed.status, 200, "{}", renewed.body);
    let renewed = renewed.json();
    assert_eq!(renewed["token"], taken["token"], "{renewed}");
    assert!(ms(&renewed, "expires_in_ms") > MINUTE, "{renewed}");
    assert!(ms(&renewed, "safe_for_ms") > MINUTE, "{renewed}");
    let read = get(one, ID).await;
    assert_eq!(read["safe_for_ms"], 0, "another sidecar has renewed since");
    assert!(ms(&read, "expires_in_ms") > MINUTE, "{read}");

    assert_eq!(delete(two, ID).await.status, 204);
    assert_eq!(get(one, ID).await["state"], "released");
    take(one, "next", &json!({ "lock": "a" })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_can_be_repeated_only_through_the_same_sidecar() {
    let Setup { one, two, .. } = &Setup::start().await;
    let body = durable("a", json!({}));
    let taken = take(one, ID, &body).await;
    assert_eq!(taken["replayed"], false);
    let repeated = put(one, ID, &body).await;
    assert_eq!(repeated.status, 200, "{}", repeated.body);
    let repeated = repeated.json();
    assert_eq!(repeated["replayed"], true);
    assert_eq!(repeated["token"], taken["token"]);
    let another_lock = put(one, ID, &durable("b", json!({}))).await;
    another_lock.problem(409, "claim-conflict");
    put(two, ID, &body).await.problem(409, "claim-conflict");
    put(two, ID, &durable("b", json!({})))
        .await
        .problem(409, "claim-conflict");
    assert_eq!(get(two, ID).await["token"], taken["token"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn others_see_only_the_beginning_of_the_id() {
    let Setup { one, two, cluster } = &Setup::start().await;
    take(one, ID, &durable("a/1", json!({}))).await;
    let waiter = durable("a/1", json!({ "queue": true }));
    assert_eq!(put(two, "waiter-with-an-id", &waiter).await.status, 202);
    for served in [one, two] {
        let refused = put(served, "other", &json!({ "lock": "a/1" })).await;
        refused.problem(409, "lock-held");
        assert_shows_beginning(&refused.body, "lock-held");
        let brief = durable("a/1", json!({ "wait_ms": 50 }));
        let sent_at = BootClock.now();
        let refused = put(served, "brief", &brief).await;
        // A timeout names no holder if the cluster takes over 100 ms to confirm it.
        let is_late = BootClock.now().since(sent_at).as_millis() >= 50 + 100;
        if refused.problem(409, "wait-timeout")["holder"].is_null() && is_late {
            assert!(!refused.body.contains(ID), "{}", refused.body);
        } else {
            assert_shows_beginning(&refused.body, "wait-timeout");
        }
    }
    let node = cluster.core.place(1).http;
    for path in [
        "/v1/locks/a%2F1",
        "/v1/locks",
        "/v1/locks/a%2F1/history",
        "/v1/locks/a%2F1/why",
        "/v1/waits",
        "/v1/held-locks",
    ] {
        for addr in [one.addr, two.addr, node] {
            let read = current(|| get_from(addr, path)).await;
            assert_shows_beginning(&read.body, path);
        }
    }
    let mut events = Stream::open(two, "GET", "/v1/locks/a%2F1/events", "", "").await;
    let event = events.event().await.expect("the current state");
    assert_shows_beginning(&event.data.to_string(), "events");
    // The beginning is no key.
    let shown = event.data["holders"][0]["claim_id"].as_str();
    let shown = shown.expect("a holder").to_owned();
    renew(two, &shown, &json!({}))
        .await
        .problem(404, "not-found");
    delete(two, &shown).await.problem(404, "not-found");
    assert_eq!(get(one, ID).await["state"], "granted");
}

async fn get_from(addr: std::net::SocketAddr, path: &str) -> Answer {
    send_to(addr, "GET", path, "").await
}

async fn send_to(addr: std::net::SocketAddr, method: &str, path: &str, body: &str) -> Answer {
    let socket = tokio::net::TcpStream::connect(addr).await;
    let mut socket = socket.expect("it listens");
    let bytes = request(method, path, "", body);
    socket.write_all(bytes.as_bytes()).await.expect("it reads");
    let answer = crate::support::read_answer(&mut socket).await;
    answer.expect("it answers")
}

#[track_caller]
fn assert_shows_beginning(text: &str, place: &str) {
    assert!(!text.contains(ID), "{place} shows the key: {text}");
    assert!(text.contains(SHOWN), "{place} does not name it: {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_never_shortens_a_lease() {
    let Setup { one, two, .. } = &Setup::start().await;
    take(one, ID, &durable("a", json!({ "ttl_ms": 10 * MINUTE }))).await;
    for served in [one, two] {
        let renewed = renew(served, ID, &json!({ "ttl_ms": 1_000 })).await.json();
        assert!(ms(&renewed, "expires_in_ms") > 5 * MINUTE, "{renewed}");
        assert!(ms(&renewed, "safe_for_ms") > 5 * MINUTE, "{renewed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_durable_claim_cannot_be_bound_to_a_stream() {
    let Setup { one, two, .. } = &Setup::start().await;
    let body = durable("a", json!({})).to_string();
    let refused = one.send_with("POST", "/v1/claims", EVENTS, &body).await;
    let problem = refused.problem(400, "invalid-request");
    let detail = problem["detail"].as_str().expect("a text");
    assert!(detail.contains("durable"), "{detail}");
    // The refused request has taken nothing.
    take(one, ID, &durable("a", json!({}))).await;
    for served in [one, two] {
        let bind = format!("/v1/claims/{ID}/events?bind=true");
        let refused = served.send("GET", &bind, "").await;
        refused.problem(400, "invalid-request");
    }
    assert_eq!(get(one, ID).await["state"], "granted");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_wait_leaves_no_claim_in_the_queue() {
    let Setup { one, two, .. } = &Setup::start().await;
    take(one, ID, &durable("a", json!({}))).await;
    let brief = durable("a", json!({ "wait_ms": 100 }));
    let refused = put(two, "brief", &brief).await;
    refused.problem(409, "wait-timeout");
    until_queued(one, "a", 0).await;
    // The app never held anything under this id, so it may try again.
    let again = durable("a", json!({ "wait_ms": MINUTE }));
    let (again, released) = tokio::join!(put(two, "brief", &again), async {
        until_queued(one, "a", 1).await;
        delete(one, ID).await
    });
    assert_eq!((again.status, released.status), (201, 204), "{again:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_disconnects_while_it_waits_leaves_nothing() {
    let Setup { one, two, .. } = &Setup::start().await;
    take(one, ID, &durable("a", json!({}))).await;
    let body = durable("a", json!({ "wait_ms": MINUTE })).to_string();
    let mut waiter = two.connect().await;
    let bytes = request("PUT", &path("gone"), "", &body);
    waiter.write_all(bytes.as_bytes()).await.expect("it reads");
    until_queued(one, "a", 1).await;
    drop(waiter);
    until_queued(one, "a", 0).await;
    assert_eq!(get(one, "gone").await["state"], "cancelled");
    delete(one, ID).await;
    take(one, "next", &json!({ "lock": "a" })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queued_claim_is_granted_without_a_connection() {
    let Setup { one, two, .. } = &Setup::start().await;
    let first = take(one, "first", &json!({ "lock": "a" })).await;
    let body = durable("a", json!({ "queue": true }));
    let queued = put(two, ID, &body).await;
    assert_eq!(queued.status, 202, "{}", queued.body);
    assert_eq!(queued.json()["state"], "queued");
    assert_eq!(put(two, ID, &body).await.status, 202, "a repetition");
    until_queued(one, "a", 1).await;
    assert_eq!(delete(one, "first").await.status, 204);
    let granted = until_state(one, ID, "granted").await;
    assert!(granted["token"].as_u64() > first["token"].as_u64());
    assert_eq!(put(two, ID, &body).await.json()["state"], "granted");
    // A queued claim can be cancelled through any sidecar.
    assert_eq!(put(two, "cancelled", &body).await.status, 202);
    assert_eq!(delete(one, "cancelled").await.status, 204);
    assert_eq!(get(two, "cancelled").await["state"], "cancelled");
    until_queued(one, "a", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sidecar_knows_how_long_a_durable_claim_has_waited() {
    let Setup { one, two, .. } = &Setup::start().await;
    let first = take(one, "first", &durable("a", json!({}))).await;
    assert_eq!(ms(&first, "waited_ms"), 0);
    let requested_at = BootClock.now();
    let body = durable("a", json!({ "queue": true }));
    assert_eq!(put(two, ID, &body).await.status, 202);
    let queued_at = BootClock.now();
    let refused = put(one, "late", &durable("a", json!({ "wait_ms": 300 }))).await;
    refused.problem(409, "wait-timeout");
    let least = BootClock.now().since(queued_at).as_millis() as u64;
    assert!(ms(&get(one, ID).await, "waited_ms") >= least);
    assert_eq!(delete(one, "first").await.status, 204);
    let granted = until_state(one, ID, "granted").await;
    let most = BootClock.now().since(requested_at).as_millis() as u64;
    let waited = ms(&granted, "waited_ms");
    assert!((least..=most).contains(&waited), "{granted}");
    let renewed = renew(two, ID, &json!({})).await.json();
    assert_eq!(ms(&renewed, "waited_ms"), waited);
}

/// Opens the event stream of a durable claim.
async fn events(served: &Served, id: &str) -> Stream {
    let path = format!("/v1/claims/{id}/events");
    Stream::open(served, "GET", &path, "", "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_events_of_a_durable_claim_come_through_every_sidecar() {
    let Setup { one, two, .. } = &Setup::start().await;
    take(one, "first", &json!({ "lock": "a" })).await;
    let body = durable("a", json!({ "queue": true }));
    assert_eq!(put(one, ID, &body).await.status, 202);
    let mut streams = [events(one, ID).await, events(two, ID).await];
    let mut expect = async |name: &str| {
        for stream in &mut streams {
            let event = stream.event().await.expect("the stream goes on");
            assert_eq!(event.name, name, "{event:?}");
            assert_eq!(event.id, event.data["revision"].to_string());
            assert_eq!(event.data["claim_id"], ID);
        }
    };
    expect("queued").await;
    delete(one, "first").await;
    expect("granted").await;
    renew(two, ID, &json!({})).await;
    expect("renewed").await;
    delete(two, ID).await;
    expect("released").await;
    for mut stream in streams {
        assert!(stream.event().await.is_none(), "the stream is over");
    }
    let last = get(one, ID).await["revision"].to_string();
    let resume = format!("last-event-id: {last}\r\n");
    let path = format!("/v1/claims/{ID}/events");
    let over = two.send_with("GET", &path, &resume, "").await;
    assert_eq!(over.status, 204, "{}", over.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_holder_of_a_durable_claim_is_asked_to_leave_a_closed_lock() {
    let Setup { one, two, cluster } = &Setup::start().await;
    take(one, ID, &durable("a/1", json!({}))).await;
    let mut streams = [events(one, ID).await, events(two, ID).await];
    for stream in &mut streams {
        assert_eq!(stream.event().await.expect("the state").name, "granted");
    }
    let closure = json!({ "prefix": "a/", "reason": "index rebuild", "grace_ms": MINUTE });
    let node = cluster.core.place(1).http;
    let closed = send_to(node, "POST", "/v1/closures", &closure.to_string()).await;
    assert_eq!(closed.status, 201, "{}", closed.body);
    for stream in &mut streams {
        let event = stream.event().await.expect("the stream goes on");
        assert_eq!(event.name, "recall-requested", "{event:?}");
        assert_eq!(event.data["reason"], "index rebuild");
        assert!((1..=MINUTE).contains(&ms(&event.data, "deadline_ms")));
    }
    // The claim can be renewed while its holder finishes the work.
    let renewed = renew(two, ID, &json!({})).await.json();
    assert_eq!(renewed["reason"], "index rebuild", "{renewed}");
    for stream in &mut streams {
        assert_eq!(stream.event().await.expect("a renewal").name, "renewed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_ends_its_ttl_after_the_last_renewal() {
    let Setup { one, two, .. } = &Setup::start().await;
    let ttl = SHORT.as_millis() as u64;
    take(one, ID, &durable("a", json!({ "ttl_ms": ttl }))).await;
    let mut stream = events(two, ID).await;
    assert_eq!(stream.event().await.expect("an event").name, "granted");
    let renewed_at = BootClock.now();
    assert_eq!(renew(two, ID, &json!({})).await.status, 200);
    let next = take(one, "next", &json!({ "lock": "a", "wait_ms": MINUTE })).await;
    let waited = BootClock.now().since(renewed_at);
    assert!(
        waited >= SHORT,
        "the lock was free after {waited:?}: {next}"
    );
    assert_eq!(stream.event().await.expect("an event").name, "renewed");
    let expired = stream.event().await.expect("an event");
    assert_eq!(expired.name, "expired");
    assert_eq!(expired.data["reason"], "ttl-expired");
    for served in [one, two] {
        renew(served, ID, &json!({}))
            .await
            .problem(410, "claim-lost");
        delete(served, ID).await.problem(410, "claim-lost");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_ids_and_used_ids_are_told_apart() {
    let Setup { one, two, .. } = &Setup::start().await;
    for served in [one, two] {
        let unknown = served.send("GET", &path("unknown"), "").await;
        unknown.problem(404, "not-found");
        let events = served.send("GET", "/v1/claims/unknown/events", "").await;
        events.problem(404, "not-found");
        let renewed = renew(served, "unknown", &json!({})).await;
        renewed.problem(404, "not-found");
        delete(served, "unknown").await.problem(404, "not-found");
    }
    let body = durable("a", json!({}));
    take(one, ID, &body).await;
    assert_eq!(delete(two, ID).await.status, 204);
    for served in [one, two] {
        put(served, ID, &body).await.problem(410, "claim-lost");
        let renewed = renew(served, ID, &json!({})).await;
        renewed.problem(410, "claim-lost");
        assert_eq!(delete(served, ID).await.status, 204, "a repetition");
    }
    take(two, "next", &json!({ "lock": "a" })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minimum_hold_counts_from_the_grant() {
    const MIN_HOLD: Duration = Duration::from_secs(2);
    let Setup { one, two, .. } = &Setup::start().await;
    let min_hold = json!({ "min_hold_ms": MIN_HOLD.as_millis() as u64 });
    let requested_at = BootClock.now();
    take(one, ID, &durable("a", min_hold)).await;
    assert_eq!(delete(two, ID).await.status, 204);
    assert_eq!(get(one, ID).await["state"], "released");
    let refused = put(one, "early", &json!({ "lock": "a" })).await;
    if BootClock.now().since(requested_at) < MIN_HOLD {
        refused.problem(409, "lock-held");
    }
    take(two, "next", &json!({ "lock": "a", "wait_ms": MINUTE })).await;
    let waited = BootClock.now().since(requested_at);
    assert!(waited >= MIN_HOLD, "the lock was free after {waited:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delegated_lock_is_recalled_for_a_durable_claim() {
    let Setup { one, two, .. } = &Setup::start().await;
    for (served, lock) in [(one, "mine"), (two, "theirs")] {
        for id in ["first", "second", "third"] {
            let id = format!("{id}-{lock}");
            take(served, &id, &json!({ "lock": lock })).await;
            delete(served, &id).await;
        }
        let local = take(served, lock, &json!({ "lock": lock })).await;
        assert_eq!(local["local"], true, "{local}");
        let held = put(one, ID, &durable(lock, json!({}))).await;
        held.problem(409, "lock-held");
        delete(served, lock).await;
        let id = format!("durable-{lock}");
        let taken = take(one, &id, &durable(lock, json!({}))).await;
        assert_eq!(taken["local"], false, "{taken}");
        assert!(taken["token"].as_u64() > local["token"].as_u64());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_durable_claim_keeps_its_promised_time() {
    let Setup { one, two, .. } = &Setup::start().await;
    let ttl = SHORT.as_millis() as u64;
    let requested_at = BootClock.now();
    take(one, ID, &durable("a", json!({ "ttl_ms": ttl }))).await;
    let break_lock = async |force: bool| {
        let body = json!({ "reason": "maintenance", "force": force });
        let path = "/v1/locks/a/break";
        one.send("POST", path, &body.to_string()).await.json()
    };
    let requested = break_lock(false).await;
    assert_eq!(requested["outcome"], "asked", "{requested}");
    let detail = requested["detail"].as_str().expect("a text");
    assert!(detail.contains("when the lease ends, in"), "{detail}");
    renew(two, ID, &json!({})).await.problem(410, "claim-lost");
    take(two, "next", &json!({ "lock": "a", "wait_ms": MINUTE })).await;
    let waited = BootClock.now().since(requested_at);
    assert!(waited >= SHORT, "the lock was free after {waited:?}");
    assert_eq!(get(two, ID).await["state"], "revoked");
    // With force, the lock is free at once.
    delete(two, "next").await;
    take(one, "forced", &durable("a", json!({}))).await;
    let freed = break_lock(true).await;
    assert_eq!(freed["outcome"], "freed", "{freed}");
    assert_eq!(freed["old_holder_may_still_act"], true);
    take(two, "last", &json!({ "lock": "a" })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_lifts_the_minimum_hold_after_a_renewal_and_through_any_sidecar() {
    let Setup { one, two, cluster } = &Setup::start().await;
    cluster.core.until_finalized().await;
    for (lock, renewer, releaser) in [
        ("a", None, two),
        ("b", Some(one), one),
        ("c", Some(two), one),
        ("d", Some(one), two),
    ] {
        let id = format!("{ID}-{lock}");
        let body = durable(lock, json!({ "min_hold_ms": 60 * MINUTE }));
        take(one, &id, &body).await;
        if let Some(renewer) = renewer {
            assert_eq!(renew(renewer, &id, &json!({})).await.status, 200);
        }
        let given_up = delete(releaser, &format!("{id}?unused=true")).await;
        assert_eq!(given_up.status, 204, "{lock}: {}", given_up.body);
        put(one, &id, &body).await.problem(410, "claim-lost");
        take(two, &format!("next-{lock}"), &json!({ "lock": lock })).await;
    }
}
