//! A grant waits for the kernel to sync the disks of a majority, and for no other disk. Both rest on RocksDB and openraft, so
//! `stalled_sync.c` stalls the system call below them.

use std::fs;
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
        let mut cluster = TestCluster::new(3).started_by(&library.launcher());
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
