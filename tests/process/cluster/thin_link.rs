//! Nodes catch up over links on which one message takes many heartbeats.

use reqwest::Method;
use serde_json::json;
use sidelock_testkit::cluster::node_api::MemberInfo;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::proxy::Proxy;
use sidelock_testkit::cluster::test_cluster::TestCluster;

/// Writes a log of a megabyte, and returns its last index.
async fn fill_log(cluster: &TestCluster) -> u64 {
    let pod = cluster.pod().start().await;
    let take = async |number: u32| {
        let locks = (0..64).map(|lock| json!({"name": format!("{number}/{lock:0>490}")}));
        let body = json!({"locks": locks.collect::<Vec<_>>(), "durable": true, "ttl_ms": 600_000});
        let path = format!("/v1/claims/{number:0>32}");
        (pod.request(Method::PUT, &path, Some(body)).await.0 < 300).then_some(())
    };
    for number in 0..32 {
        pod.until("a grant", async || take(number).await).await;
    }
    let status = cluster.status(cluster.leader().await).await;
    let index = status.expect("it answers")["applied"].as_u64();
    index.expect("an index")
}

/// Starts a node with an empty disk behind a proxy, and waits until the leader knows of it.
async fn join_behind_proxy(cluster: &mut TestCluster, node: u16, leader: u16) -> Proxy {
    let address = format!("127.0.0.1:{}", free_port());
    let proxy = Proxy::at(&address, cluster.grpc(node).parse().expect("an address")).await;
    let join = cluster.grpc(leader);
    cluster.start(node, &["--join", &join, "--advertise", &address]);
    let has_asked = async || {
        let status = cluster.status(leader).await?;
        (status["applicants"][0]["grpc"] == address).then_some(())
    };
    cluster.until("the applicant", has_asked).await;
    proxy
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_catches_up_over_a_thin_link() {
    let mut cluster = TestCluster::of(1).spare_node().start_ready().await;
    let index = fill_log(&cluster).await;
    let proxy = join_behind_proxy(&mut cluster, 2, 1).await;
    // One append then takes twice as long as a connection may leave a ping unanswered.
    proxy.limit_rate(Some(125_000));
    cluster.change(1, "add", 2).await;
    cluster.until_applied(2, index).await;
    // A connection that ends for lack of an answer to its ping loses what it has carried so far.
    let log_bytes = cluster.metric(1, "sidelock_raft_log_bytes").await.unwrap();
    let share = proxy.forwarded_bytes() as f64 / log_bytes;
    assert!(
        (0.9..1.3).contains(&share),
        "{share} times the log was sent"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_finishes_a_replacement_whose_caller_has_left() {
    let mut cluster = TestCluster::of(3).start_ready().await;
    fill_log(&cluster).await;
    let leader = cluster.leader().await;
    let wiped = leader % 3 + 1;
    cluster.kill(wiped);
    cluster.wipe(wiped);
    let proxy = join_behind_proxy(&mut cluster, wiped, leader).await;
    proxy.limit_rate(Some(10_000));

    let request = async {
        cluster.change(leader, "replace", wiped).await;
        std::future::pending::<()>().await;
    };
    let other = 6 - leader - wiped;
    let is_shown = async || {
        let status = cluster.status(other).await?;
        status["unfinished_change"].as_str().map(str::to_owned)
    };
    let change = tokio::select! {
        () = request => unreachable!("it never ends"),
        change = cluster.until("the change in the status", is_shown) => change,
    };
    assert!(
        change.contains(&format!("new disk of node {wiped}")),
        "{change}"
    );

    cluster.kill(leader);
    proxy.limit_rate(None);
    cluster.start(leader, &[]);
    let new_voter = MemberInfo {
        node: wiped.into(),
        incarnation: 2,
        voter: true,
    };
    let is_finished = async || {
        let members = cluster.members(other).await;
        let is_over = cluster.status(other).await?["unfinished_change"].is_null();
        (members.len() == 3 && members.contains(&new_voter) && is_over).then_some(())
    };
    cluster.until("the end of the change", is_finished).await;
    // A script that repeats its interrupted command succeeds.
    cluster
        .change(cluster.leader().await, "replace", wiped)
        .await;
}
