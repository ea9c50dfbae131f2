//! Checks that locks and diagnostics work for new names.

use serde_json::json;
use sidelock_testkit::cluster::redis::redis_call;

use super::deployment::{Deployment, claim, new_word};

pub async fn check_all(site: &Deployment) {
    modes(site).await;
    redis_key(site).await;
    deadlock_and_diagnostics(site).await;
}

async fn modes(site: &Deployment) {
    for body in [
        json!({ "lock": new_word(), "mode": "shared", "durable": true }),
        json!({ "lock": new_word(), "mode": "semaphore", "limit": 2 }),
    ] {
        for id in [site.take(body.clone()).await, site.take(body).await] {
            site.pod.release(&id).await;
        }
    }
}

async fn redis_key(site: &Deployment) {
    let key = new_word();
    let set = |value| ["SET", &key, value, "NX", "PX", "600000"];
    assert_eq!(redis_call(&site.redis, &set("first")).await, "+OK");
    assert_eq!(redis_call(&site.redis, &set("second")).await, "$-1");
    assert_eq!(redis_call(&site.redis, &["DEL", &key]).await, ":1");
}

async fn deadlock_and_diagnostics(site: &Deployment) {
    let [left, right] = [(); 2].map(|()| format!("pair:{}", new_word()));
    let body = |lock: &str, owner: &str| json!({ "lock": lock, "owner": owner });
    let first = site.take(body(&left, "first")).await;
    let second = site.take(body(&right, "second")).await;
    let close_cycle = async {
        let lock = format!("/v1/locks/{right}");
        let is_queued = async || (site.read(&lock).await["queue_length"] == 1).then_some(());
        site.cluster.until("a waiter", is_queued).await;
        let (_, victim) = claim(&site.pod, body(&left, "second")).await;
        assert_eq!(victim.body["code"], "deadlock", "{victim:?}");
        for (path, expected) in [
            ("/v1/deadlocks", &second),
            ("/v1/waits", &second),
            ("/v1/held-locks?sort=waiters", &second),
            ("/v1/locks?prefix=pair:", &second),
            ("/v1/contention", &right),
            (&format!("{lock}/why"), &second),
            (&format!("{lock}/history"), &second),
        ] {
            let text = site.pod.get(path).await.body.to_string();
            assert!(text.contains(expected), "{path} lacks {expected}: {text}");
        }
        site.pod.release(&second).await;
    };
    let (waiter, ()) = tokio::join!(site.take(body(&right, "first")), close_cycle);
    site.pod.release(&waiter).await;
    site.pod.release(&first).await;
}
