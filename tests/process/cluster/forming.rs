//! Nodes form a cluster by themselves, replace a dead leader, and take nodes back.

use std::time::Duration;

use rustix::process::Signal;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::cluster::test_cluster::TestCluster;

#[tokio::test]
async fn three_new_cores_form_one_cluster() {
    let cluster = TestCluster::of(3).start().await;
    let mut ids = Vec::new();
    for node_id in 1..=3 {
        cluster
            .until("readiness", async || {
                cluster
                    .get(node_id, "/readyz")
                    .await
                    .filter(|(status, _)| *status == 200)
            })
            .await;
        let status = cluster.status(node_id).await.expect("it answers");
        assert_eq!(status["members"].as_array().map(Vec::len), Some(3));
        ids.push(
            status["cluster_id"]
                .as_str()
                .expect("it has an id")
                .to_owned(),
        );
    }
    assert_eq!(ids[0].len(), 32);
    assert!(
        ids.iter().all(|id| *id == ids[0]),
        "one cluster, not {ids:?}"
    );
}

#[tokio::test]
async fn two_of_three_new_cores_wait_for_the_third() {
    let mut cluster = TestCluster::of(3).prepare();
    let peers = cluster.peers();
    cluster.start(1, &["--peers", &peers]);
    cluster.start(2, &["--peers", &peers]);
    for node_id in [1, 2] {
        let (status, problem) = cluster
            .until("an answer", async || cluster.get(node_id, "/readyz").await)
            .await;
        assert_eq!((status, &problem["code"]), (503, &"not-ready".into()));
        assert!(cluster.members(node_id).await.is_empty());
    }
    cluster.start(3, &["--peers", &peers]);
    cluster.leader().await;
    cluster.until_ready().await;
    assert_eq!(cluster.members(1).await.len(), 3);
}

#[tokio::test]
async fn a_killed_leader_is_replaced_and_comes_back() {
    let mut cluster = TestCluster::of(3).start().await;
    let first = cluster.leader().await;
    assert!(cluster.commits(first).await);
    cluster.kill(first);
    let clock = BootClock;
    let killed = clock.now();
    let second = cluster.leader_other_than(first).await;
    assert!(cluster.commits(second).await);
    let took = clock.now().since(killed);
    assert!(
        took < Duration::from_secs(10),
        "a new leader after {took:?}"
    );

    cluster.start(first, &[]);
    cluster
        .until("the restarted node to catch up", async || {
            let status = cluster.status(first).await?;
            let members = status["members"].as_array()?;
            let own = members.iter().find(|member| member["node"] == first)?;
            (own["lag"] == 0 && status["applied"].as_u64()? > 2).then_some(())
        })
        .await;
}

#[tokio::test]
async fn a_stopping_leader_hands_over() {
    let mut cluster = TestCluster::of(3).start().await;
    let first = cluster.leader().await;
    assert!(cluster.stop(first).await, "a stop is no failure");
    let second = cluster.leader_other_than(first).await;
    assert!(cluster.commits(second).await);
}

/// The median of 20 kills, which the test prints.
#[tokio::test]
#[ignore = "slow"]
async fn slow_a_killed_leader_is_replaced_within_two_seconds() {
    let mut cluster = TestCluster::of(3).start().await;
    let clock = BootClock;
    let mut took = Vec::new();
    for _ in 0..20 {
        let leader = cluster.leader().await;
        cluster
            .until("all nodes", async || {
                let status = cluster.status(leader).await?;
                let members = status["members"].as_array()?.clone();
                members
                    .iter()
                    .all(|member| member["lag"] == 0)
                    .then_some(())
            })
            .await;
        cluster.kill(leader);
        let killed = clock.now();
        let next = cluster.leader_other_than(leader).await;
        assert!(cluster.commits(next).await);
        took.push(clock.now().since(killed));
        cluster.start(leader, &[]);
    }
    took.sort();
    println!(
        "from kill -9 to the first commit: median {:?}, worst {:?}",
        took[10], took[19]
    );
    assert!(took[10] <= Duration::from_secs(2), "{took:?}");
}

#[tokio::test]
async fn sighup_stops_neither_a_node_nor_a_sidecar() {
    let mut cluster = TestCluster::of(1).start().await;
    let pod = cluster.pod().start().await;
    pod.take("before", "a").await;
    cluster.signal(1, Signal::HUP);
    pod.signal(Signal::HUP);
    assert!(pod.take("after", "b").await["token"].is_u64());
    assert!(cluster.stop(1).await);
}
