//! Each function goes beyond some bounds, and asserts that Sidelock has refused or forgotten something.

use futures::future::join_all;
use serde_json::{Value, json};
use sidelock::table::claim::CLAIM_LOCKS_MAX;
use sidelock::table::deadlock::lock_order::ORDER_EDGES_MAX;
use sidelock::table::fleet::placement::JOINT_CLAIMS_MAX;
use sidelock::table::views::verify_token::FREE_LOCKS_MAX;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::redis::redis_call;

use super::deployment::{Deployment, HISTORY_RECORDS, claim, items, new_locks, new_word};

/// Claims until each worker is refused with `code`, and releases all. Returns the ids.
async fn fill(pod: &Pod, workers: usize, code: &str, body: impl Fn() -> Value) -> Vec<String> {
    let take_all = async || {
        let mut ids = Vec::new();
        loop {
            let (id, answer) = claim(pod, body()).await;
            if answer.status != 201 {
                assert_eq!(answer.body["code"], code, "{answer:?}");
                return ids;
            }
            ids.push(id);
            assert!(ids.len() < 500, "no claim is refused with {code}");
        }
    };
    let ids = join_all((0..workers).map(|_| take_all())).await.concat();
    assert!(ids.len() >= 30, "{code} after only {} claims", ids.len());
    for some in ids.chunks(workers) {
        join_all(some.iter().map(|id| pod.release(id))).await;
    }
    ids
}

/// The table's quota, free locks, ended ids, history and pairs of slots. The claims also fill the Raft log and the state file.
pub async fn table(site: &Deployment) {
    let ended = site
        .take(json!({ "lock": new_word(), "durable": true }))
        .await;
    site.pod.release(&ended).await;
    let ended = format!("/v1/claims/{ended}");
    assert_eq!(site.pod.get(&ended).await.status, 200);

    let (class, mut names) = (new_word(), 0);
    for is_durable in [true, false, true].into_iter().cycle() {
        let locks = || new_locks(&[&class; CLAIM_LOCKS_MAX]);
        let body =
            || json!({ "locks": locks(), "durable": is_durable, "value": "v".repeat(4_096) });
        names += CLAIM_LOCKS_MAX * fill(&site.pod, 8, "table-full", body).await.len();
        if names > FREE_LOCKS_MAX {
            break;
        }
    }

    // Idle delegations keep their locks in use.
    let free = site.metric("sidelock_locks").await - site.metric("sidelock_core_delegations").await;
    assert!((free - FREE_LOCKS_MAX as f64).abs() < 100.0, "{free} locks");
    assert_eq!(site.pod.get(&ended).await.status, 404);
    let history = site.read("/v1/history?limit=1000").await;
    assert!(items(&history["items"]).len() <= HISTORY_RECORDS as usize);
    assert!(history["dropped_up_to"].is_u64());
    let pairs = &site.read("/v1/fleet").await["joint_claims"];
    assert_eq!(items(pairs).len(), JOINT_CLAIMS_MAX);
    assert!(pairs.to_string().contains(&class), "no new pair of slots");
}

pub async fn lock_order(site: &Deployment) {
    /// One grant records at most the square of this.
    const CLASSES: usize = 16;
    let oldest = [new_word()];
    site.nest(&oldest, &[new_word()]).await;
    let classes = || [(); CLASSES].map(|()| new_word());
    for _ in 0..=ORDER_EDGES_MAX / CLASSES / CLASSES {
        site.nest(&classes(), &classes()).await;
    }
    let (one, other) = ([new_word()], [new_word()]);
    site.nest(&one, &other).await;
    site.nest(&other, &one).await;

    let order = site.read("/v1/lock-order").await;
    let edges = items(&order["items"]);
    assert_eq!(edges.len(), ORDER_EDGES_MAX);
    assert!(edges.iter().all(|it| it["before"] != oldest[0]));
    let (inversions, cycle) = (items(&order["inversions"]), json!([other[0], one[0]]));
    assert!(
        inversions.iter().any(|it| it["classes"] == cycle),
        "{inversions:?}"
    );
}

pub async fn sidecar_budget(site: &Deployment) {
    let metadata = Value::from_iter((0..16).map(|key| (key.to_string(), "m".repeat(256))));
    let body = || json!({ "locks": new_locks(&["job"]), "value": "v".repeat(4_096), "metadata": metadata });
    fill(&site.small_pod, 1, "overloaded", body).await;
}

pub async fn redis_scripts(site: &Deployment) {
    let by_checksum = ["EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0"];
    assert_eq!(
        redis_call(&site.redis, &["EVAL", "return 1", "0"]).await,
        ":1"
    );
    assert_eq!(redis_call(&site.redis, &by_checksum).await, ":1");
    for _ in 0..20 {
        let script = format!("return 2 -- {}", new_word().repeat(8_000));
        assert_eq!(redis_call(&site.redis, &["EVAL", &script, "0"]).await, ":2");
    }
    let reply = redis_call(&site.redis, &by_checksum).await;
    assert!(reply.starts_with("-NOSCRIPT"), "{reply}");
}
