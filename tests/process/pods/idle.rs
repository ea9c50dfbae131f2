//! Sidecars that nobody uses cause no log entries, and still serve their first claim and report the truth.

use rustix::process::Signal;
use serde_json::json;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;

const FLAGS: &[&str] = &["--session-ttl", "3s", "--no-delegations"];

/// A scrape does not end the rest. Only a resting session reports its whole lease as safe.
async fn until_resting(pod: &Pod) {
    pod.until("a rest", async || {
        let metrics = pod.client().get(pod.url("/metrics")).send().await.ok()?;
        let metrics = metrics.text().await.ok()?;
        let mut values = metrics.lines();
        let safe = values.find_map(|it| it.strip_prefix("sidelock_session_safe_seconds "))?;
        (safe.parse() == Ok(3.0)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_resting_sidecar_outlives_the_lease_of_a_dead_holder_without_a_log_entry() {
    let cluster = TestCluster::of(1).start().await;
    let resting = cluster.pod().flags(FLAGS).start().await;
    let session = resting.session().await;
    let mut holder = cluster.pod().flags(FLAGS).start().await;
    until_resting(&holder).await;
    holder.take("first", "a").await;
    until_resting(&resting).await;
    let frames = async || {
        let metrics = resting.client().get(resting.url("/metrics")).send().await;
        let metrics = metrics.unwrap().text().await.unwrap();
        let mut lines = metrics.lines();
        let line = lines.find(|it| it.starts_with("sidelock_core_frames_sent_total"));
        line.unwrap().to_owned()
    };
    let before = frames().await;

    holder.kill();
    let expired = async || cluster.metric(1, "sidelock_sessions_expired_total").await;
    let has_expired = async || expired().await.filter(|count| *count > 0.0);
    cluster
        .until("the end of the holder's session", has_expired)
        .await;

    assert_eq!(frames().await, before);
    resting.take("second", "a").await;
    assert_eq!(
        (resting.session().await, expired().await),
        (session, Some(1.0))
    );
}

#[tokio::test]
async fn a_sidecar_with_the_settings_of_the_chart_rests_and_keeps_its_session_through_a_restart() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "shop", "shop");
    let rules = "rules: [{identities: [shop], prefixes: [shop/], may: [read, claim]}]";
    let cluster = TestCluster::of(1).tls(certificates).rules(rules);
    let cluster = cluster.start_ready().await;
    let state = tempfile::tempdir().unwrap();
    let pod = cluster.pod().certificate("shop").flags(FLAGS);
    let pod = pod.name_prefix("shop/").state_dir(state.path());
    let mut pod = pod.start().await;
    let session = pod.session().await;
    until_resting(&pod).await;

    pod.kill();
    pod.restart();
    until_resting(&pod).await;
    pod.take("first", "a").await;
    assert_eq!(pod.session().await, session);
}

#[tokio::test]
async fn the_mode_of_a_resting_sidecar_shows_a_cluster_that_has_fallen_silent() {
    let cluster = TestCluster::of(1).start().await;
    let pod = cluster.pod().flags(FLAGS).start().await;
    until_resting(&pod).await;
    cluster.signal(1, Signal::STOP);
    let read_only = async || {
        let mode = pod.get("/v1/mode").await.body;
        (mode["mode"] == "read-only").then_some(())
    };
    pod.until("the mode read-only", read_only).await;
    cluster.signal(1, Signal::CONT);
    let granted = async || (pod.claim("c", "a").await.0 == 201).then_some(());
    pod.until("a grant", granted).await;
}

#[tokio::test]
async fn a_resting_sidecar_follows_the_policies_of_its_team_through_a_failover() {
    let mut cluster = TestCluster::of(3).start().await;
    let flags = [FLAGS, &["--shared-prefix", "shared/"]].concat();
    let pod = cluster
        .pod()
        .flags(&flags)
        .name_prefix("ours/")
        .start()
        .await;
    let first = cluster.leader().await;
    let policy = json!({ "max_wait_ms": 1_000 });
    for prefix in ["ours%2F", "theirs%2F"] {
        cluster
            .put(first, &format!("/v1/policies/{prefix}"), &policy)
            .await;
    }
    until_resting(&pod).await;
    cluster.kill(first);
    let second = cluster.leader_other_than(first).await;
    cluster.put(second, "/v1/policies/shared%2F", &policy).await;

    let has_both = async || {
        let policies = pod.get("/v1/policies").await.body;
        (policies["items"].as_array()?.len() == 2).then_some(())
    };
    pod.until("both policies", has_both).await;
    for lock in ["a", "shared/a"] {
        let refused = pod
            .put("c", json!({ "lock": lock, "wait_ms": 2_000 }))
            .await;
        assert_eq!(refused.status, 400, "{refused:?}");
    }
}
