//! What client packages rely on, across a restart of the sidecar and under policies.

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;

async fn until_queued(pod: &Pod, lock: &str, count: u64) {
    let path = format!("/v1/locks/{lock}?consistency=linearizable");
    pod.until("the queue", async || {
        (pod.get(&path).await.body["queue_length"] == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_and_waiters_of_a_client_continue_after_a_restart() {
    let cluster = TestCluster::of(3).start().await;
    let state = tempfile::tempdir().unwrap();
    let arguments = [
        "--state-dir",
        state.path().to_str().unwrap(),
        "--session-ttl",
        "60s",
    ];
    let mut pod = cluster.pod().flags(&arguments).start().await;
    let other = cluster.pod().flags(&["--session-ttl", "60s"]).start().await;
    let body = |lock: &str| json!({"lock": lock, "durable": lock != "plain", "ttl_ms": 600_000, "wait_forever": true});
    let broken_stream = pod.events("/v1/clients/old/events").await;
    let held = pod
        .put(
            "held?client=old",
            json!({"lock": "held", "ttl_ms": 600_000}),
        )
        .await;
    assert_eq!(held.status, 201, "{held:?}");
    let locks = ["plain", "durable", "gone"];
    for lock in locks {
        other.take(&format!("first-{lock}"), lock).await;
    }
    let wait = async |lock: &str| {
        let path = format!("/v1/claims/{lock}?client=old");
        assert!(
            pod.try_send(Method::PUT, &path, Some(body(lock)))
                .await
                .is_none()
        );
    };
    tokio::join!(wait("plain"), wait("durable"), wait("gone"), async {
        for lock in locks {
            until_queued(&pod, lock, 1).await;
            let later = json!({"lock": lock, "queue": true, "ttl_ms": 600_000});
            assert_eq!(other.put(&format!("later-{lock}"), later).await.status, 202);
        }
        // The sidecar has saved the places by the time that a later change is answered.
        pod.take("barrier", "barrier").await;
        pod.signal(rustix::process::Signal::KILL);
    });
    pod.wait_for_exit().await;
    drop(broken_stream);
    pod.restart();
    pod.until("the new process", async || {
        pod.try_send(Method::GET, "/livez", None).await
    })
    .await;

    let stream = pod.events("/v1/clients/new/events").await;
    let resume = async |lock: &str| {
        let (id, first) = (format!("{lock}?client=new"), format!("first-{lock}"));
        let (answer, ()) = tokio::join!(pod.put(&id, body(lock)), other.release(&first));
        assert_eq!(answer.body["state"], "granted", "{answer:?}");
    };
    tokio::join!(
        resume("plain"),
        resume("durable"),
        other.release("first-gone")
    );
    let renewed = pod
        .send(
            Method::POST,
            "/v1/clients/new/renew",
            Some(json!({"claims": ["held"]})),
        )
        .await;
    assert!(
        renewed.body["safe_for_ms"]["held"].as_u64() > Some(0),
        "{renewed:?}"
    );
    drop(stream);
    // The caller of "gone" never comes back, so its lock goes to the next waiter.
    for (pod, id, state) in [
        (&pod, "held", "expired"),
        (&other, "later-plain", "granted"),
        (&other, "later-gone", "granted"),
    ] {
        let path = format!("/v1/claims/{id}");
        pod.until(id, async || {
            (pod.get(&path).await.body["state"] == state).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_shape_what_a_client_has_not_stated_and_refuse_none_of_it() {
    let cluster = TestCluster::of(3).start().await;
    let policy = json!({"ttl_ms": {"default": 120_000}, "max_wait_ms": 100, "after": ["first"], "order": "enforce"});
    cluster.put(1, "/v1/policies/second", &policy).await;
    let pod = cluster.pod().start().await;
    pod.take("ready", "ready").await;
    for (field, status) in [("implicit_owner", 201), ("owner", 409)] {
        let body = |lock: &str| json!({"lock": format!("{lock}-{field}"), field: "t", "default_ttl_ms": 600_000});
        let outer = pod.put(&format!("outer-{field}"), body("second")).await;
        assert!((60_000..=120_000).contains(&outer.body["expires_in_ms"].as_u64().unwrap()));
        assert_eq!(
            pod.put(&format!("inner-{field}"), body("first"))
                .await
                .status,
            status
        );
    }
    let waiter = pod
        .put(
            "waiter",
            json!({"lock": "second-owner", "wait_forever": true}),
        )
        .await;
    assert_eq!(waiter.body["code"], "wait-timeout");
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_history_show_the_app_of_each_kind_of_claim() {
    let cluster = TestCluster::of(3).start().await;
    let pod = cluster.pod().flags(&["--session-ttl", "60s"]).start().await;
    let other = cluster.pod().start().await;
    pod.until("the newest table version", async || {
        (cluster.status(1).await?["table_version"].as_u64() >= Some(2)).then_some(())
    })
    .await;
    let sent =
        json!({"service": "billing", "pid": 7, "thread": "a\nb", "call_site": "é".repeat(100)});
    let shown =
        json!({"service": "billing", "pid": 7, "thread": "a b", "call_site": "é".repeat(64)});
    for kind in ["session", "durable", "delegated"] {
        let body =
            json!({"lock": kind, "durable": kind == "durable", "ttl_ms": 600_000, "app": sent});
        let id = pod
            .until(kind, async || {
                let claim = pod
                    .send(Method::POST, "/v1/claims", Some(body.clone()))
                    .await
                    .body;
                let id = claim["claim_id"].as_str()?.to_owned();
                if kind == "delegated" && claim["local"] != true {
                    pod.release(&id).await;
                    return None;
                }
                Some(id)
            })
            .await;
        assert_eq!(
            other.put(kind, json!({"lock": kind})).await.body["holder"]["app"],
            shown
        );
        let read = async |path: &str| other.get(&format!("/v1/locks/{kind}{path}")).await.body;
        assert_eq!(
            read("?consistency=linearizable").await["holders"][0]["app"],
            shown
        );
        assert!(
            read("/why?consistency=linearizable").await["holders"]
                .to_string()
                .contains("billing")
        );
        pod.release(&id).await;
        other
            .until("the history", async || {
                let is_end = |item: &Value| item["event"] == "ended" && item["app"] == shown;
                read("/history").await["items"]
                    .as_array()?
                    .iter()
                    .any(is_end)
                    .then_some(())
            })
            .await;
    }
}
