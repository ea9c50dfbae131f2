//! Owners as people type them, and owners that client packages derive from threads.

use serde_json::{Value, json};

use crate::claims::{delete, get, put, until_state};
use crate::client_streams::take;
use crate::delegated_lists::take_locally;
use crate::support::{Cluster, Served};

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_is_any_text_or_null() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let shown = async |id: &str, owner: Option<&str>| {
        take(
            &served,
            id,
            json!({"lock": id, "owner": owner, "ttl_ms": 600_000, "app": null, "locks": null}),
        )
        .await;
        let lock = get(&served, &format!("/v1/locks/{id}?consistency=linearizable")).await;
        lock["holders"][0]["owner"].as_str().unwrap().to_owned()
    };
    assert_eq!(shown("a", None).await, "a");
    assert_eq!(
        shown("b", Some("Thread-1 (wörker) ~20")).await,
        "Thread-1 (wörker) ~20"
    );
    assert_eq!(shown("c", Some("a~20b")).await, "a~20b");
    let long = "é".repeat(63);
    let one = shown("d", Some(&format!("{long}1"))).await;
    assert!(one.starts_with("ééé"), "{one}");
    assert_ne!(one, shown("e", Some(&format!("{long}2"))).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn implicit_owners_deadlock_only_on_locks_that_end_with_their_block() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for (case, durable, min_hold_ms, status) in [
        ("plain", false, 0, 409),
        ("durable", true, 0, 202),
        ("kept", false, 1, 202),
    ] {
        let name = |name: &str| format!("{case}-{name}");
        let body = |lock: &str, thread: &str| json!({"lock": name(lock), "implicit_owner": name(thread), "ttl_ms": 600_000, "queue": true});
        let mut first = body("x", "one");
        (first["durable"], first["min_hold_ms"]) = (json!(durable), json!(min_hold_ms));
        take(&served, &name("1"), first.clone()).await;
        assert_eq!(put(&served, &name("1"), first).await.status, 200);
        take(&served, &name("2"), body("y", "two")).await;
        assert_eq!(put(&served, &name("3"), body("y", "one")).await.status, 202);
        let last = put(&served, &name("4"), body("x", "two")).await;
        assert_eq!(last.status, status, "{case}: {}", last.body);
        if status == 409 {
            let detail = last.problem(409, "deadlock")["detail"].to_string();
            assert!(
                detail.contains("plain-x") && detail.contains("plain-y"),
                "{detail}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_implicit_owner_may_wait_for_its_own_lock() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let body = json!({"lock": "a", "implicit_owner": "t", "ttl_ms": 600_000, "queue": true});
    take(&served, "outer", body.clone()).await;
    assert_eq!(put(&served, "inner", body).await.status, 202);
    assert_eq!(delete(&served, "outer").await.status, 204);
    until_state(&served, "inner", "granted").await;
    assert_eq!(deadlocks_on(&served, "a").await, 0);
}

async fn deadlocks_on(served: &Served, lock: &str) -> usize {
    let list = get(served, "/v1/deadlocks?consistency=linearizable").await;
    let items = list["items"].as_array().expect("a list").iter();
    items.filter(|it| it["edges"][0]["lock"] == lock).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_fails_on_its_own_lock_is_reported_and_told_of_reentrant() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let waits = [
        ("wait_ms", json!(0), "lock-held", 0),
        ("wait_ms", json!(300), "wait-timeout", 1),
        ("wait_forever", json!(true), "deadlock", 1),
    ];
    for kind in ["session", "delegated", "durable"] {
        for (field, wait, code, reports) in &waits {
            let lock = format!("{kind}-{code}");
            let mut body =
                json!({"lock": lock, "implicit_owner": format!("stack.{lock}"), "ttl_ms": 600_000});
            let outer = match kind {
                "delegated" => take_locally(&served, &body).await,
                _ => put(&served, &lock, body.clone()).await.json(),
            };
            (body[field], body["durable"]) = (wait.clone(), json!(kind == "durable"));
            for attempt in 0..2 {
                let inner = put(&served, &format!("inner-{lock}-{attempt}"), body.clone()).await;
                let detail = inner.problem(409, code)["detail"].to_string();
                assert!(detail.contains("`reentrant`"), "{lock}: {detail}");
                assert_eq!(deadlocks_on(&served, &lock).await, *reports, "{lock}");
            }
            let view = get(&served, &format!("/v1/locks/{lock}")).await;
            assert_eq!(view["holders"][0]["claim_id"], outer["claim_id"], "{lock}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follow_up_that_its_block_may_not_await_is_reported_and_gets_the_lock() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    for kind in ["session", "delegated", "durable"] {
        let mut body = json!({"lock": kind, "implicit_owner": kind, "ttl_ms": 600_000});
        let outer = match kind {
            "delegated" => take_locally(&served, &body).await,
            _ => put(&served, kind, body.clone()).await.json(),
        };
        (body["wait_forever"], body["queue"]) = (json!(true), json!(true));
        body["durable"] = json!(kind == "durable");
        let inner = format!("follow-up-of-a-block-{kind}");
        assert_eq!(put(&served, &inner, body).await.status, 202, "{kind}");
        assert_eq!(deadlocks_on(&served, kind).await, 1, "{kind}");
        delete(&served, outer["claim_id"].as_str().unwrap()).await;
        until_state(&served, &inner, "granted").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_a_lock_that_somebody_else_may_release_is_not_reported() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let holders: [(&str, Value); 3] = [
        ("other-thread", json!({"implicit_owner": "other"})),
        ("handed-on", json!({})),
        (
            "outlives-block",
            json!({"implicit_owner": "t", "durable": true}),
        ),
    ];
    for (lock, mut holder) in holders {
        (holder["lock"], holder["ttl_ms"]) = (json!(lock), json!(600_000));
        take(&served, lock, holder).await;
        let body = json!({"lock": lock, "implicit_owner": "t", "wait_ms": 300});
        let timeout = put(&served, &format!("{lock}-1"), body).await;
        let detail = timeout.problem(409, "wait-timeout")["detail"].to_string();
        assert!(!detail.contains("reentrant"), "{detail}");
        let body =
            json!({"lock": lock, "implicit_owner": "t", "wait_forever": true, "queue": true});
        assert_eq!(put(&served, &format!("{lock}-2"), body).await.status, 202);
        assert_eq!(deadlocks_on(&served, lock).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_reads_and_permits_deadlock_only_if_nobody_can_go_on() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let (read, write, permit) = (&json!({"mode": "shared"}), &json!({}), &json!({"limit": 2}));
    let cases = [
        vec![("one", read, 201), ("one", read, 201)],
        vec![("one", read, 201), ("two", write, 202), ("one", read, 409)],
        vec![("one", write, 201), ("one", read, 409)],
        vec![("one", read, 201), ("two", read, 201), ("one", write, 409)],
        vec![
            ("one", permit, 201),
            ("two", permit, 201),
            ("one", permit, 202),
            ("two", permit, 409),
        ],
    ];
    for (case, steps) in cases.into_iter().enumerate() {
        for (step, (thread, mode, status)) in steps.into_iter().enumerate() {
            let mut body = mode.clone();
            (body["lock"], body["implicit_owner"]) = (
                json!(format!("lock-{case}")),
                json!(format!("{thread}-{case}")),
            );
            (body["queue"], body["ttl_ms"]) = (json!(true), json!(600_000));
            let response = put(&served, &format!("{case}-{step}"), body).await;
            assert_eq!(response.status, status, "{case}, {step}: {}", response.body);
            if status == 409 {
                response.problem(409, "deadlock");
            }
        }
    }
}
