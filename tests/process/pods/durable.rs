//! Durable claims outlive the processes that know them. Nobody else gets their locks before their time is over.

use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock, Instant};
use sidelock_testkit::cluster::pod::{Answer, Pod};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{WAIT_MAX, in_call_time};

/// Longer than an election and a restart on a busy machine.
const TTL: Duration = Duration::from_secs(20);
const MINUTE: u64 = 60_000;

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("a short time")
}

/// Three nodes and two sidecars.
struct Setup {
    cluster: TestCluster,
    pod: Pod,
    other: Pod,
}

async fn setup() -> Setup {
    let cluster = TestCluster::of(3).start().await;
    let pod = cluster.pod().flags(&["--session-ttl", "2s"]).start().await;
    let other = cluster.pod().start().await;
    Setup {
        cluster,
        pod,
        other,
    }
}

trait DurableRequests {
    async fn take_durable(&self, id: &str, lock: &str, ttl: Duration) -> (Value, Instant);
    async fn renew(&self, id: &str) -> Answer;
    async fn wait_for_lock(&self, lock: &str) -> (Value, Instant);
}

impl DurableRequests for Pod {
    /// Takes a durable claim, which must be granted. Also returns a time before the request.
    async fn take_durable(&self, id: &str, lock: &str, ttl: Duration) -> (Value, Instant) {
        let requested_at = BootClock.now();
        let body = json!({ "lock": lock, "durable": true, "ttl_ms": ms(ttl) });
        let answer = self.put(id, body).await;
        assert_eq!(answer.status, 201, "{answer:?} {}", self.log());
        (answer.body, requested_at)
    }

    async fn renew(&self, id: &str) -> Answer {
        let path = format!("/v1/claims/{id}/renew");
        self.send(Method::POST, &path, Some(json!({}))).await
    }

    /// Waits for a lock, also while there is no quorum. Returns the claim and when it was granted.
    async fn wait_for_lock(&self, lock: &str) -> (Value, Instant) {
        let mut attempt = 0;
        in_call_time(async {
            loop {
                attempt += 1;
                let path = format!("/v1/claims/waits-{attempt}");
                let body = json!({ "lock": lock, "ttl_ms": MINUTE, "wait_ms": MINUTE });
                let answer = self.until("an answer", async || {
                    let answer = self.try_send(Method::PUT, &path, Some(body.clone()));
                    answer.await.filter(|answer| answer.status != 503)
                });
                let answer = answer.await;
                if matches!(answer.status, 200 | 201) {
                    return (answer.body, BootClock.now());
                }
                // After an outage, the outcome of an attempt may be unknown, and its id is used up.
                assert_eq!(answer.status, 410, "{answer:?} {}", self.log());
            }
        })
        .await
    }
}

#[tokio::test]
async fn a_durable_claim_survives_kill_9_of_its_sidecar_and_of_the_leader() {
    let mut setup = setup().await;
    let (taken, requested_at) = setup.pod.take_durable("mine", "a", TTL).await;
    setup.pod.kill();
    let leader = setup.cluster.leader().await;
    setup.cluster.kill(leader);
    setup.cluster.leader_other_than(leader).await;
    let held = setup.other.until("the claim", async || {
        let path = "/v1/claims/mine";
        let answer = setup.other.try_send(Method::GET, path, None).await?;
        (answer.status == 200).then_some(answer.body)
    });
    let held = held.await;
    assert_eq!(
        (&held["state"], &held["token"]),
        (&json!("granted"), &taken["token"])
    );
    let (next, granted_at) = setup.other.wait_for_lock("a").await;
    let waited = granted_at.since(requested_at);
    assert!(waited >= TTL, "the lock was free after {waited:?}");
    assert!(waited < TTL + WAIT_MAX, "only free after {waited:?}");
    assert!(next["token"].as_u64() > taken["token"].as_u64());
}

#[tokio::test]
async fn a_durable_claim_survives_kill_9_of_every_process() {
    /// How old the lease is when the processes die.
    const AGE: Duration = Duration::from_secs(8);
    let mut setup = setup().await;
    let (taken, requested_at) = setup.pod.take_durable("mine", "a", TTL).await;
    let body = json!({ "lock": "a", "wait_ms": ms(AGE) });
    let refused = setup.other.put("early", body).await;
    assert_eq!(refused.body["code"], "wait-timeout", "{refused:?}");

    for node in 1..=3 {
        setup.cluster.signal(node, Signal::KILL);
    }
    setup.pod.kill();
    setup.other.kill();
    (1..=3).for_each(|node| setup.cluster.kill(node));
    let restarted_at = BootClock.now();
    (1..=3).for_each(|node| setup.cluster.start(node, &[]));
    setup.other.restart();

    let (next, granted_at) = setup.other.wait_for_lock("a").await;
    let waited = granted_at.since(requested_at);
    assert!(waited >= TTL, "the lock was free after {waited:?}");
    let since_restart = granted_at.since(restarted_at);
    assert!(since_restart < TTL, "the restart has renewed the lease");
    assert!(next["token"].as_u64() > taken["token"].as_u64());
    let expired = setup.other.get("/v1/claims/mine").await;
    assert_eq!(expired.body["state"], "expired", "{expired:?}");
}

#[tokio::test]
async fn a_killed_sidecars_waiter_does_not_get_the_lock_for_its_whole_lease() {
    let mut setup = setup().await;
    setup.other.take("held", "a").await;
    let day = Duration::from_hours(24);
    let body = json!({ "lock": "a", "durable": true, "queue": true, "ttl_ms": ms(day) });
    let queued = setup.pod.put("waits", body).await;
    assert_eq!(queued.status, 202, "{queued:?}");
    setup.pod.kill();
    setup.other.release("held").await;
    setup.other.wait_for_lock("a").await;
    let waiter = setup.other.get("/v1/claims/waits").await;
    assert_eq!(waiter.body["state"], "cancelled", "{waiter:?}");
}

#[tokio::test]
async fn without_a_quorum_the_sidecar_that_renewed_last_knows_how_long_the_claim_is_safe() {
    let mut setup = setup().await;
    let hour = Duration::from_hours(1);
    setup.other.take_durable("mine", "a", hour).await;
    let renewed = setup.pod.renew("mine").await;
    assert_eq!(renewed.status, 200, "{renewed:?}");
    let leader = setup.cluster.leader().await;
    for node in (1..=3).filter(|node| *node != leader) {
        setup.cluster.kill(node);
    }
    // The session of the sidecar ends long before the lease.
    let safe = setup.pod.until("the end of the session", async || {
        let mode = setup.pod.get("/v1/mode").await.body;
        let claim = setup.pod.get("/v1/claims/mine").await;
        assert_eq!(claim.status, 200, "{claim:?}");
        (mode["mode"] == "read-only").then_some(claim.body)
    });
    let safe = safe.await;
    assert_eq!(safe["state"], "granted", "{safe}");
    assert!(safe["safe_for_ms"].as_u64() > Some(30 * MINUTE), "{safe}");
    assert_eq!(setup.pod.renew("mine").await.status, 503);

    for node in (1..=3).filter(|node| *node != leader) {
        setup.cluster.start(node, &[]);
    }
    let renewed = setup.other.until("a renewal", async || {
        (setup.other.renew("mine").await.status == 200).then_some(())
    });
    renewed.await;
    setup.other.release("mine").await;
}
