//! Nodes whose address has changed, and nodes that share an id or a disk.

use std::process::Output;

use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::live_copy::copy_live_dir;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::environment::clean_command;

#[tokio::test]
async fn a_restarted_node_is_not_ready_before_it_knows_a_leader() {
    let mut cluster = TestCluster::of(3).start().await;
    let follower = cluster.leader().await % 3 + 1;
    for node_id in 1..=3 {
        cluster.kill(node_id);
    }
    cluster.start(follower, &[]);
    let (status, _) = cluster
        .until("an answer", async || cluster.get(follower, "/readyz").await)
        .await;
    assert_eq!(status, 503);
    for _ in 0..300 {
        let (status, problem) = cluster.get(follower, "/readyz").await.expect("it answers");
        assert_eq!(status, 503, "{problem}");
    }
    let other = follower % 3 + 1;
    cluster.start(other, &[]);
    ready(&cluster, follower).await;
}

async fn ready(cluster: &TestCluster, node_id: u16) {
    cluster
        .until("readiness", async || {
            let (status, _) = cluster.get(node_id, "/readyz").await?;
            (status == 200).then_some(())
        })
        .await;
}

/// First a follower moves, then the leader, then all nodes at once.
#[tokio::test]
async fn members_that_are_started_at_another_address_are_members_there() {
    let mut cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    for moves in [vec![leader % 3 + 1], vec![leader], vec![1, 2, 3]] {
        for node_id in &moves {
            cluster.kill(*node_id);
            cluster.change_port(*node_id);
        }
        let peers = cluster.peers();
        for node_id in &moves {
            let address = cluster.grpc(*node_id);
            cluster.start(*node_id, &["--advertise", &address, "--peers", &peers]);
        }
        for node_id in 1..=3 {
            ready(&cluster, node_id).await;
        }
        cluster
            .until("the new addresses", async || {
                let status = cluster.status(1).await?;
                let members = status["members"].as_array()?;
                let there = |node_id: &u16| {
                    let address = cluster.grpc(*node_id);
                    members
                        .iter()
                        .any(|it| it["grpc"] == address && it["reachable"] == true)
                };
                moves.iter().all(there).then_some(())
            })
            .await;
    }
}

#[tokio::test]
async fn a_member_whose_address_is_outdated_reports_the_old_one() {
    let mut cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    let node_id = leader % 3 + 1;
    until_membership_is_stored(&cluster, leader, node_id).await;
    let other = cluster.grpc(node_id % 3 + 1);
    let old = cluster.grpc(node_id);
    cluster.kill(node_id);
    cluster.change_port(node_id);
    cluster.start(node_id, &[]);
    let why = cluster.not_ready(node_id, &old).await;
    assert!(why.contains("--advertise"), "{why}");

    // A node cannot take over the address of another member.
    cluster.kill(node_id);
    cluster.start(node_id, &["--advertise", &other]);
    let why = cluster.not_ready(node_id, &other).await;
    assert!(why.contains(&format!("answers at {other}")), "{why}");
}

/// The nodes were started as 1, 2 and 2.
#[tokio::test]
async fn a_node_id_that_is_given_twice_is_named() {
    let mut cluster = TestCluster::of(3).prepare();
    let peers = cluster.peers();
    cluster.start(1, &["--peers", &peers]);
    cluster.start(2, &["--peers", &peers]);
    cluster.start_as(3, 2, &["--peers", &peers]);
    for node_id in 1..=3 {
        cluster.not_ready(node_id, "started with --node-id 2").await;
        let status = sidelock(&["cluster", "status", "--core-url", &cluster.url(node_id, "")]);
        let message = String::from_utf8_lossy(&status.stderr).into_owned();
        assert_eq!(status.status.code(), Some(69), "{message}");
        assert!(message.contains("--node-id 2"), "{message}");
    }
}

#[tokio::test]
async fn a_copy_of_a_running_nodes_directory_is_refused_for_good() {
    let mut cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    let node_id = leader % 3 + 1;
    // A copy finds the original by its address in the membership, which the node must have stored first.
    until_membership_is_stored(&cluster, leader, node_id).await;
    let copy = cluster.data_dir(node_id).with_extension("copy");
    copy_live_dir(&cluster.data_dir(node_id), &copy);
    let copy = copy.display().to_string();
    let id = node_id.to_string();
    let start = || {
        let ports = ["--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0"];
        let node = ["core", "--node-id", &id, "--data-dir", &copy];
        sidelock(&[&node[..], &ports].concat())
    };
    let refused = start();
    let log = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(1), "{log}");
    assert!(log.contains("is a copy of the data directory"), "{log}");
    // The copy lacks what the original has stored since, so it cannot replace it either.
    cluster.kill(node_id);
    let refused = start();
    assert_eq!(refused.status.code(), Some(1));
    cluster.start(node_id, &[]);
    ready(&cluster, node_id).await;
}

/// The data directory belongs to another cluster than the command line.
#[tokio::test]
async fn a_node_with_the_disk_of_another_cluster_is_not_ready_and_replaces_no_member() {
    let mut cluster = TestCluster::of(3).start().await;
    let mut other = TestCluster::of(3).start().await;
    let node_id = cluster.leader().await % 3 + 1;
    cluster.kill(node_id);
    other.kill(node_id);
    std::fs::remove_dir_all(cluster.data_dir(node_id)).expect("a directory");
    std::fs::rename(other.data_dir(node_id), cluster.data_dir(node_id))
        .expect("on one file system");
    let peers = cluster.peers();
    cluster.start(node_id, &["--peers", &peers]);
    cluster.not_ready(node_id, "belongs to cluster").await;
}

async fn until_membership_is_stored(cluster: &TestCluster, leader: u16, node_id: u16) {
    let has_stored = async || {
        let status = cluster.status(leader).await?;
        let mut members = status["members"].as_array()?.iter();
        members
            .any(|it| it["node"] == node_id && it["lag"] == 0)
            .then_some(())
    };
    cluster.until("a stored membership", has_stored).await;
}

fn sidelock(arguments: &[&str]) -> Output {
    let mut command = clean_command(env!("CARGO_BIN_EXE_sidelock"));
    command.args(arguments).output_in_time().expect("it runs")
}
