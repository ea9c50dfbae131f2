//! A node that was away when a time began does not start that time again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock, Instant, SharedClock};
use sidelock_testkit::cluster::test_cluster::TestCluster;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
/// So much of each minute passes while the node is away. A minute that started again would outlast the waits of the test.
const AWAY_MS: u64 = 35_000;

/// The clock of all nodes, which the test sets forward.
#[derive(Debug, Default)]
struct SkippingClock(AtomicU64);

impl Clock for SkippingClock {
    fn now(&self) -> Instant {
        BootClock.now() + Duration::from_millis(self.0.load(Relaxed))
    }
}

fn durable(lock: &str, field: &str, ms: u64) -> Value {
    let mut body = json!({"lock": lock, "durable": true, "ttl_ms": 10 * MINUTE});
    body[field] = ms.into();
    body
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_away_ends_leases_holds_delays_and_closures_on_time() {
    let clock = Arc::new(SkippingClock::default());
    let clocks = vec![clock.clone() as SharedClock; 3];
    let mut cluster = TestCluster::of(3).clocks(clocks).start_in_process().await;
    cluster.until_finalized().await;
    let leader = cluster.leader().await;
    let late = leader % 3 + 1;
    let policy = json!({"lock_delay_ms": MINUTE});
    cluster.put(leader, "/v1/policies/delayed", &policy).await;
    let pod = cluster.pod().flags(&["--session-ttl", "5m"]).start().await;
    let mut dying = cluster.pod().flags(&["--session-ttl", "3s"]).start().await;
    dying.take("dies", "delayed").await;
    cluster.shutdown(late).await;

    dying.kill();
    let is_delayed = async || {
        let refused = pod.put("try", json!({"lock": "delayed"})).await;
        (refused.body["code"] == "lock-delay").then_some(())
    };
    pod.until("the lock-delay", is_delayed).await;
    for (lock, field, ms) in [
        ("leased", "ttl_ms", MINUTE),
        ("limited", "max_hold_ms", HOUR),
        ("kept", "min_hold_ms", MINUTE),
        ("closed", "ttl_ms", HOUR),
    ] {
        let id = format!("{lock}-0123456789abcdef");
        assert_eq!(pod.put(&id, durable(lock, field, ms)).await.status, 201);
    }
    pod.release("kept-0123456789abcdef").await;
    let closure =
        json!({"prefix": "closed", "reason": "repair", "grace_ms": MINUTE, "revoke": true});
    assert_eq!(cluster.post(leader, "/v1/closures", &closure).await.0, 201);

    clock.0.store(AWAY_MS, Relaxed);
    cluster.start_in_process(cluster.config(late)).await;
    cluster.until_ready().await;
    let is_informed = async || {
        let count = cluster
            .metric(late, "sidelock_timer_corrections_total")
            .await?;
        (count > 0.0).then_some(())
    };
    cluster.until("the ages of its peers", is_informed).await;
    cluster.change(leader, "transfer", late).await;

    let renew = async |lock: &str, body: Value| {
        let path = format!("/v1/claims/{lock}-0123456789abcdef/renew");
        pod.send(Method::POST, &path, Some(body)).await
    };
    let renewed = async || {
        Some(renew("limited", json!({"ttl_ms": HOUR})).await).filter(|it| it.status == 200)
    };
    let safe_for_ms = pod.until("a renewal", renewed).await.body["expires_in_ms"].as_u64();
    assert!(
        safe_for_ms.is_some_and(|ms| (HOUR / 2..HOUR - AWAY_MS + 1_000).contains(&ms)),
        "{safe_for_ms:?}"
    );

    clock.0.store(MINUTE + 1_000, Relaxed);
    for lock in ["leased", "kept", "delayed"] {
        let is_free = async || (pod.claim(lock, lock).await.0 == 201).then_some(());
        pod.until(lock, is_free).await;
    }
    let is_revoked = async || (renew("closed", json!({})).await.status == 410).then_some(());
    pod.until("the end of the grace", is_revoked).await;
}
