//! Owners as people type them, and owners that client packages derive from threads.

use serde_json::json;

use crate::claims::{get, put};
use crate::client_streams::take;
use crate::support::Cluster;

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
