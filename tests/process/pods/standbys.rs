//! The standbys of an election are not contention.

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::environment::clean_command;

async fn until_finalized(cluster: &TestCluster, pod: &Pod) {
    pod.until("the newest table version", async || {
        (cluster.status(1).await?["table_version"].as_u64() >= Some(5)).then_some(())
    })
    .await;
}

/// Returns the status.
async fn campaign(pod: &Pod, id: &str, body: Value) -> u16 {
    let request = pod.client().put(pod.url(&format!("/v1/claims/{id}")));
    let response = request.header("prefer", "candidate").json(&body).send();
    response.await.expect("a response").status().as_u16()
}

async fn assert_metrics(pod: &Pod, expected: &[&str]) {
    let response = pod.client().get(pod.url("/metrics")).send().await;
    let text = response.expect("a response").text().await.expect("a text");
    for line in expected {
        assert!(text.lines().any(|it| it == *line), "{line} in {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_waits_of_other_claims_count_also_after_a_restart() {
    let cluster = TestCluster::of(1).start().await;
    let state = tempfile::tempdir().unwrap();
    let flags = [
        "--state-dir",
        state.path().to_str().unwrap(),
        "--session-ttl",
        "60s",
    ];
    let mut pod = cluster.pod().flags(&flags).start().await;
    let leader = cluster.pod().flags(&["--session-ttl", "60s"]).start().await;
    until_finalized(&cluster, &pod).await;
    let waiter = |lock: &str| json!({"lock": lock, "durable": lock == "durable", "queue": true, "ttl_ms": 600_000});
    for lock in ["session", "durable", "resigned", "plain"] {
        leader.take(&format!("first-{lock}"), lock).await;
    }
    for lock in ["session", "resigned"] {
        assert_eq!(campaign(&pod, lock, waiter(lock)).await, 202);
    }
    // The sidecar has saved the places by the time that a later change is answered.
    pod.take("barrier", "barrier").await;
    pod.kill();
    pod.restart();
    pod.until("the new process", async || {
        let ready = pod.try_send(Method::GET, "/readyz", None).await?;
        (ready.status == 200).then_some(())
    })
    .await;

    assert_eq!(campaign(&pod, "durable", waiter("durable")).await, 202);
    assert_eq!(
        campaign(&pod, "poll", json!({"lock": "session"})).await,
        409
    );
    assert_eq!(pod.put("plain", waiter("plain")).await.status, 202);
    // A repeat without the header means the same claim.
    assert_eq!(pod.put("session", waiter("session")).await.status, 202);
    let gauges = [
        r#"sidelock_claims{state="standby"} 3"#,
        r#"sidelock_claims{state="queued"} 1"#,
    ];
    assert_metrics(&pod, &gauges).await;

    pod.release("resigned").await;
    for lock in ["session", "durable", "plain"] {
        leader.release(&format!("first-{lock}")).await;
        pod.until("the grant", async || {
            (pod.get(&format!("/v1/claims/{lock}")).await.body["state"] == "granted").then_some(())
        })
        .await;
    }
    for scope in ["pod", "cluster"] {
        let path = format!("/v1/contention?window=1h&scope={scope}");
        let report = pod.get(&path).await.body;
        let items = report["items"].as_array().unwrap();
        let locks = Vec::from_iter(items.iter().map(|it| it["lock"].as_str()));
        assert_eq!(locks, [Some("plain")], "{report}");
        assert_eq!(report["total"]["waits"], 1, "{report}");
    }
    assert_metrics(&pod, &["sidelock_wait_seconds_count 1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_claims_as_a_candidate_only_with_its_flag() {
    let cluster = TestCluster::of(1).start().await;
    let pod = cluster.pod().start().await;
    until_finalized(&cluster, &pod).await;
    for (arguments, expected) in [
        (&["a", "--candidate"][..], json!(true)),
        (&["b"], Value::Null),
    ] {
        let output = clean_command(env!("CARGO_BIN_EXE_sidelock"))
            .args([
                "acquire",
                "--url",
                &format!("unix:{}", pod.socket().display()),
            ])
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let path = format!("/v1/locks/{}?consistency=linearizable", arguments[0]);
        let lock = pod.get(&path).await.body;
        assert_eq!(lock["holders"][0]["app"]["candidate"], expected, "{lock}");
    }
}
