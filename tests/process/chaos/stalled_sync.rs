//! A grant waits for the kernel to sync the disks of a majority, and for no other disk. Both rest on RocksDB and openraft, so
//! `stalled_sync.c` stalls the system calls below them. A node shows that its disk hangs, and still answers and stops.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use crate::pod::Pod;
use crate::preload::Preload;
use crate::test_cluster::TestCluster;

struct Site {
    cluster: TestCluster,
    pod: Pod,
    leader: u16,
    library: Preload,
}

impl Site {
    async fn start() -> Self {
        let library = Preload::compile(include_str!("stalled_sync.c"));
        fs::create_dir(&library.control).expect("it is ours");
        // With one worker, any blocked task silences the whole node.
        let launcher = [&library.launcher()[..], &["env", "TOKIO_WORKER_THREADS=1"]].concat();
        let mut cluster = TestCluster::new(3).started_by(&launcher);
        cluster.start_founders(3);
        let pod = Pod::start(&cluster.cores(), &["--no-delegations"]).await;
        pod.take("first", "first").await;
        Self {
            leader: cluster.leader().await,
            cluster,
            pod,
            library,
        }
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
        stalled.iter().for_each(|node| site.stall(*node));
        let mut claim = pin!(site.claim());
        let early = timeout(Duration::from_millis(500), &mut claim).await;
        assert!(early.is_err(), "{early:?} with one synced disk of three");
        for node in stalled {
            site.until_stalled(node).await;
        }
        fs::remove_file(site.control_file(stalled[1])).expect("it is there");
        assert_eq!(claim.await, 201);
    }
}

#[tokio::test]
async fn a_grant_does_not_wait_for_the_leaders_sync() {
    let site = Site::start().await;
    site.stall(site.leader);
    assert_eq!(site.claim().await, 201);
    site.until_stalled(site.leader).await;
    assert_eq!(site.cluster.leader().await, site.leader);
}

#[tokio::test]
async fn a_hung_sync_shows_in_readiness_and_metrics_until_it_ends() {
    let site = Site::start().await;
    let follower = site.leader % 3 + 1;
    site.stall(follower);
    assert_eq!(site.claim().await, 201);
    site.cluster
        .not_ready(follower, "disk of this node hangs")
        .await;
    assert!(site.pending_seconds(follower).await.unwrap() > 5.0);
    assert_eq!(site.cluster.get(follower, "/livez").await.unwrap().0, 200);

    fs::remove_file(site.control_file(follower)).unwrap();
    let is_ready = async || (site.cluster.get(follower, "/readyz").await?.0 == 200).then_some(());
    site.cluster.until("a ready node", is_ready).await;
}

#[tokio::test]
async fn a_leader_whose_writes_hang_stops_no_grant_and_ends_on_sigterm() {
    let mut site = Site::start().await;
    site.stall_writes_too(site.leader);
    assert_eq!(site.claim().await, 201);
    site.until_stalled(site.leader).await;
    site.cluster
        .not_ready(site.leader, "disk of this node hangs")
        .await;
    assert!(site.pending_seconds(site.leader).await.unwrap() > 5.0);
    site.pod.take("third", "third").await;
    assert!(site.cluster.stop(site.leader).await);
}
