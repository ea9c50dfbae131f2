//! A grant waits for the kernel to sync the disks of a majority, and for no other disk. Both rest on RocksDB and openraft, so
//! `stalled_sync.c` stalls the system calls below them. A node shows that its disk hangs, and still answers and stops.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use serde_json::json;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use tokio::time::timeout;

use crate::preload::Preload;

/// Nodes whose disks can be stalled.
struct Nodes {
    cluster: TestCluster,
    library: Preload,
}

struct Site {
    nodes: Nodes,
    pod: Pod,
    leader: u16,
}

impl Nodes {
    fn new() -> Self {
        let library = Preload::compile(include_str!("stalled_sync.c"));
        fs::create_dir(&library.control).expect("it is ours");
        // With one worker, any blocked task silences the whole node.
        let launcher = [&library.launcher()[..], &["env", "TOKIO_WORKER_THREADS=1"]].concat();
        let cluster = TestCluster::of(3).started_by(&launcher).prepare();
        Self { cluster, library }
    }

    fn control_file(&self, node: u16) -> PathBuf {
        let pid = self.cluster.pid(node);
        self.library.control.join(pid.to_string())
    }

    fn stall(&self, node: u16) {
        fs::write(self.control_file(node), "").expect("it is ours");
    }

    fn stall_writes_too(&self, node: u16) {
        let data_dir = self
            .cluster
            .data_dir(node)
            .canonicalize()
            .expect("it is there");
        symlink(data_dir, self.control_file(node).with_extension("files")).expect("it is ours");
        self.stall(node);
    }

    async fn pending_seconds(&self, node: u16) -> Option<f64> {
        let metrics = self.cluster.metrics(node).await?;
        let mut lines = metrics.lines();
        let value = lines.find_map(|line| line.strip_prefix("sidelock_disk_pending_seconds "));
        value?.parse().ok()
    }

    async fn until_stalled(&self, node: u16) {
        let file = self.control_file(node);
        let has_stalled = async || fs::read(&file).ok()?.first().copied();
        self.cluster.until("a stalled sync", has_stalled).await;
    }
}

impl Site {
    async fn start() -> Self {
        let mut nodes = Nodes::new();
        nodes.cluster.start_founders();
        let pod = nodes
            .cluster
            .pod()
            .flags(&["--no-delegations"])
            .start()
            .await;
        pod.take("first", "first").await;
        let leader = nodes.cluster.leader().await;
        Self { nodes, pod, leader }
    }

    async fn claim(&self) -> u16 {
        let body = json!({"lock": "orders", "wait_ms": 20_000});
        self.pod.put("second", body).await.status
    }
}

#[tokio::test]
async fn a_grant_waits_until_a_majority_has_synced() {
    for stalls_leader in [false, true] {
        let site = Site::start().await;
        let [follower, other] = [1, 2].map(|step| (site.leader + step - 1) % 3 + 1);
        let stalled = [follower, if stalls_leader { site.leader } else { other }];
        stalled.iter().for_each(|node| site.nodes.stall(*node));
        let mut claim = pin!(site.claim());
        let early = timeout(Duration::from_millis(500), &mut claim).await;
        assert!(early.is_err(), "{early:?} with one synced disk of three");
        for node in stalled {
            site.nodes.until_stalled(node).await;
        }
        fs::remove_file(site.nodes.control_file(stalled[1])).expect("it is there");
        assert_eq!(claim.await, 201);
    }
}

#[tokio::test]
async fn a_grant_does_not_wait_for_the_leaders_sync() {
    let site = Site::start().await;
    site.nodes.stall(site.leader);
    assert_eq!(site.claim().await, 201);
    site.nodes.until_stalled(site.leader).await;
    assert_eq!(site.nodes.cluster.leader().await, site.leader);
}

#[tokio::test]
async fn a_grant_does_not_wait_for_the_flush_that_a_new_wal_file_starts() {
    let site = Site::start().await;
    for node in 1..=3 {
        fs::write(site.nodes.control_file(node).with_extension("flushes"), "").unwrap();
        site.nodes.stall(node);
    }
    let has_stalled = |node| fs::metadata(site.nodes.control_file(node)).unwrap().len() > 0;
    let fill = async |worker: usize| {
        for count in (0..200).take_while(|_| !(1..=3).all(has_stalled)) {
            let id = format!("c{worker}-{count}");
            let body = json!({"lock": id, "value": "v".repeat(4_000)});
            assert_eq!(site.pod.put(&id, body).await.status, 201);
        }
    };
    futures::future::join_all((0..16).map(fill)).await;
    for node in 1..=3 {
        site.nodes.until_stalled(node).await;
    }
    assert_eq!(site.claim().await, 201);
}

#[tokio::test]
async fn a_hung_sync_shows_in_readiness_and_metrics_until_it_ends() {
    let site = Site::start().await;
    let follower = site.leader % 3 + 1;
    site.nodes.stall(follower);
    assert_eq!(site.claim().await, 201);
    site.nodes
        .cluster
        .not_ready(follower, "disk of this node hangs")
        .await;
    assert!(site.nodes.pending_seconds(follower).await.unwrap() > 5.0);
    assert_eq!(
        site.nodes.cluster.get(follower, "/livez").await.unwrap().0,
        200
    );

    fs::remove_file(site.nodes.control_file(follower)).unwrap();
    let is_ready =
        async || (site.nodes.cluster.get(follower, "/readyz").await?.0 == 200).then_some(());
    site.nodes.cluster.until("a ready node", is_ready).await;
}

#[tokio::test]
async fn a_leader_whose_writes_hang_stops_no_grant_and_ends_on_sigterm() {
    let mut site = Site::start().await;
    site.nodes.stall_writes_too(site.leader);
    assert_eq!(site.claim().await, 201);
    site.nodes.until_stalled(site.leader).await;
    site.nodes
        .cluster
        .not_ready(site.leader, "disk of this node hangs")
        .await;
    assert!(site.nodes.pending_seconds(site.leader).await.unwrap() > 5.0);
    site.pod.take("third", "third").await;
    assert!(site.nodes.cluster.stop(site.leader).await);
}

/// The node has no membership, so it knows the others only from `--peers`.
#[tokio::test]
async fn a_member_that_moves_before_it_has_stored_an_entry_is_a_member_there() {
    let mut nodes = Nodes::new();
    let peers = nodes.cluster.peers();
    nodes.cluster.start(1, &["--peers", &peers]);
    nodes.cluster.not_ready(1, "does not answer").await;
    // The first node binds its own disk after those of the others, and only then starts the log.
    nodes.stall(1);
    for node in [2, 3] {
        nodes.cluster.start(node, &["--peers", &peers]);
    }
    let has_joined =
        async || (nodes.cluster.count_log_lines(2, "leadership changed") > 0).then_some(());
    nodes.cluster.until("a bound disk", has_joined).await;
    nodes.stall_writes_too(2);
    fs::remove_file(nodes.control_file(1)).expect("it is there");
    let is_ready = async |cluster: &TestCluster, node| {
        (cluster.get(node, "/readyz").await?.0 == 200).then_some(())
    };
    nodes
        .cluster
        .until("a leader", async || is_ready(&nodes.cluster, 3).await)
        .await;
    nodes.until_stalled(2).await;

    let cluster = &mut nodes.cluster;
    cluster.kill(2);
    let (address, peers) = (cluster.change_port(2), cluster.peers());
    cluster.start(2, &["--advertise", &address, "--peers", &peers]);
    cluster
        .until("readiness", async || is_ready(cluster, 2).await)
        .await;
}

#[tokio::test]
async fn the_first_claim_of_a_new_cluster_keeps_its_program_although_a_founder_is_silent() {
    let mut nodes = Nodes::new();
    nodes.cluster.start_member(1, &[]);
    nodes.cluster.not_ready(1, "does not answer").await;
    nodes.stall(1);
    for node in [2, 3] {
        nodes.cluster.start_member(node, &[]);
    }
    for node in [2, 3] {
        nodes.cluster.until_logged(node, "leadership changed").await;
        nodes.stall(node);
    }
    // Node 1 forms the cluster, but nothing commits before node 3 is gone.
    fs::remove_file(nodes.control_file(1)).expect("it is there");
    nodes.cluster.until_logged(1, "cluster formed").await;
    nodes.until_stalled(2).await;
    nodes.cluster.kill(3);
    fs::remove_file(nodes.control_file(2)).expect("it is there");

    let pod = nodes.cluster.pod().flags(&["--no-delegations"]);
    let pod = pod.start().await;
    let app = json!({"program": "billing"});
    let claim = json!({"lock": "a", "ttl_ms": 600_000, "wait_ms": 20_000, "app": app});
    assert_eq!(pod.put("first", claim).await.status, 201);
    let lock = pod.get("/v1/locks/a?consistency=linearizable").await.body;
    assert_eq!(lock["holders"][0]["app"]["program"], "billing", "{lock}");
}
