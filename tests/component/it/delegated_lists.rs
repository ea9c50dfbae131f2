//! Linearizable lists of locks that are delegated, at a sidecar, at a node and at the Redis port.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::claims::{delete, put};
use crate::diagnostics::get;
use crate::redis::Redis;
use crate::support::{Cluster, Served, current};

/// Takes a lock until the sidecar grants it by itself. Returns the claim that holds it.
pub async fn take_locally(served: &Served, body: &Value) -> Value {
    let lock = body["lock"].as_str().expect("a name").replace('/', "-");
    for attempt in 0..100 {
        let id = format!("{lock}-{attempt}");
        let answer = put(served, &id, body.clone()).await;
        assert_eq!(answer.status, 201, "{}", answer.body);
        if answer.json()["local"] == true {
            return answer.json();
        }
        assert_eq!(delete(served, &id).await.status, 204);
    }
    panic!("{lock} was not delegated");
}

/// Leaves six unused delegations under the prefix. After them comes one that is in use, whose holder is returned.
async fn delegate_locks(served: &Served, prefix: &str) -> Value {
    let body = |name: &str| json!({"lock": format!("{prefix}/{name}"), "ttl_ms": 600_000});
    for name in ["a", "b", "c", "d", "e", "f"] {
        let claim = take_locally(served, &body(name)).await;
        let released = delete(served, claim["claim_id"].as_str().expect("an id")).await;
        assert_eq!(released.status, 204);
    }
    take_locally(served, &body("used")).await
}

/// As [`delegate_locks`], and five claims wait in the sidecar for the lock in use. Returns its name.
async fn queue_locally(served: &Served, prefix: &str) -> String {
    delegate_locks(served, prefix).await;
    let lock = format!("{prefix}/used");
    for waiter in 0..5 {
        let body = json!({"lock": lock, "queue": true, "ttl_ms": 600_000});
        let answer = put(served, &format!("{prefix}{waiter}"), body).await;
        assert_eq!(answer.status, 202, "{}", answer.body);
    }
    lock
}

/// The items of all pages.
async fn list(at: SocketAddr, query: &str) -> Vec<Value> {
    let (mut items, mut path) = (Vec::new(), format!("/v1/locks?{query}"));
    loop {
        let page = current(|| get(at, &path)).await.json();
        items.extend(page["items"].as_array().expect("a list").iter().cloned());
        match page["next_cursor"].as_str() {
            Some(cursor) => path = format!("/v1/locks?{query}&cursor={cursor}"),
            None => return items,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_shows_the_real_holders_of_more_delegations_than_fit_into_a_page() {
    let cluster = Cluster::start().await;
    let (served, other) = (cluster.serve().await, cluster.serve_another("other").await);
    let readers = [served.addr, other.addr, cluster.core.place(1).http];
    for (reader, at) in readers.into_iter().enumerate() {
        for (case, filter) in ["", "&state=held"].into_iter().enumerate() {
            let prefix = format!("p{reader}{case}");
            let holder = delegate_locks(&served, &prefix).await;
            let items = list(at, &format!("prefix={prefix}&limit=2{filter}")).await;
            assert_eq!(items.len(), 1, "{items:?}");
            assert_eq!(items[0]["holders"][0]["claim_id"], holder["claim_id"]);
            assert_eq!(items[0]["token"], holder["token"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_whose_waiters_are_all_in_one_sidecar_is_listed_as_contended() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for (prefix, at) in [("p", served.addr), ("q", cluster.core.place(1).http)] {
        let lock = queue_locally(&served, prefix).await;
        let items = list(at, &format!("prefix={prefix}&limit=2&state=contended")).await;
        assert_eq!(items.len(), 1, "{items:?}");
        assert_eq!(items[0]["name"], lock);
        assert_eq!(items[0]["queue_length"], 5);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_lists_no_unused_delegation() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let redis = Redis::start(cluster.core.sidecar("other"), None).await;
    let mut client = redis.client().await;
    delegate_locks(&served, "p").await;
    let (mut keys, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let reply = client.call(&["SCAN", &cursor, "COUNT", "2"]).await;
        keys.extend(reply[1].as_array().expect("a page").iter().cloned());
        cursor = reply[0].as_str().unwrap().to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(keys, ["p/used"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sorted_list_of_held_locks_shows_no_unused_delegation() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for (prefix, at) in [("p", served.addr), ("q", cluster.core.place(1).http)] {
        delegate_locks(&served, prefix).await;
        let path = format!("/v1/held-locks?search={prefix}/&sort=name&order=asc&limit=1");
        let page = current(|| get(at, &path)).await.json();
        assert_eq!(page["items"][0]["name"], format!("{prefix}/used"), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wait_graph_has_the_waiters_within_a_sidecar() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for (prefix, at) in [("p", served.addr), ("q", cluster.core.place(1).http)] {
        let lock = queue_locally(&served, prefix).await;
        let graph = current(|| get(at, "/v1/waits")).await.json();
        let edges = graph["edges"].as_array().unwrap().iter();
        assert_eq!(edges.filter(|it| it["lock"] == lock).count(), 5, "{graph}");
        assert_eq!(graph["truncated"], false);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sorting_by_waiters_counts_those_within_a_sidecar() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for (prefix, at) in [("p", served.addr), ("q", cluster.core.place(1).http)] {
        // This lock would fill the page if no lock had waiters.
        let first = json!({"lock": format!("{prefix}/0"), "durable": true, "ttl_ms": 600_000});
        assert_eq!(put(&served, prefix, first).await.status, 201);
        let lock = queue_locally(&served, prefix).await;
        let path = format!("/v1/held-locks?search={prefix}/&sort=waiters&limit=1");
        let page = current(|| get(at, &path)).await.json();
        assert_eq!(page["items"][0]["name"], lock, "{page}");
    }
}

/// The sidecar asks for the delegation again at once, so a read must not wait until the lock has none.
#[tokio::test(flavor = "multi_thread")]
async fn a_busy_lock_can_be_read_and_is_delegated_again() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let local_grants = tokio::sync::Notify::new();
    let work = async |worker: u32| {
        for job in 0..=u32::MAX {
            let id = format!("job-{worker}-{job}");
            let claim = put(&served, &id, json!({"lock": "busy", "wait_ms": 60_000})).await;
            if claim.json()["local"] == true {
                local_grants.notify_waiters();
            }
            delete(&served, &id).await;
        }
    };
    let read = async {
        for path in [
            "locks/busy",
            "locks/busy/why",
            "locks",
            "held-locks",
            "waits",
        ]
        .repeat(3)
        {
            local_grants.notified().await;
            let path = format!("/v1/{path}");
            assert_eq!(current(|| get(served.addr, &path)).await.status, 200);
        }
    };
    tokio::select! {
        _ = futures::future::join(work(0), work(1)) => unreachable!(),
        done = tokio::time::timeout(std::time::Duration::from_secs(60), read) => done.unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_reads_mark_a_delegation_and_leave_it_in_place() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    take_locally(&served, &json!({"lock": "a", "ttl_ms": 600_000})).await;
    for at in [served.addr, cluster.core.place(1).http] {
        for path in ["locks/a/history", "locks/a/why", "held-locks"] {
            let path = format!("/v1/{path}?consistency=cached");
            assert_eq!(get(at, &path).await.status, 200);
        }
        let page = get(at, "/v1/locks?consistency=cached").await.json();
        assert_eq!(page["items"][0]["holders"][0]["delegated"], true, "{page}");
    }
    assert_eq!(
        list(served.addr, "limit=1").await[0]["holders"][0]["delegated"],
        false
    );
}
