//! Full disks: first of one node, then of all. Nothing that was acknowledged may be lost. The test mounts small disks
//! and needs root.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use crate::held::Held;

const CLAIMS: usize = 30;

/// A small disk for the data of a node. It has less room than all memtables. Otherwise RocksDB would reserve that much for its
/// write-ahead log, and go on writing for long when the disk is full.
struct Disk(PathBuf);

impl Disk {
    fn mount(at: PathBuf) -> Self {
        std::fs::create_dir_all(&at).expect("the directory can be made");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=16m", "tmpfs"])
            .arg(&at)
            .status();
        assert!(mounted.is_ok_and(|it| it.success()), "mount (as root?)");
        Self(at)
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    /// Fills the disk to the last byte.
    fn fill(&self) {
        let mut file = File::create(self.ballast()).expect("the file can be made");
        let block = vec![1; 1 << 16];
        while file.write_all(&block).is_ok() {}
        while file.write_all(&[1]).is_ok() {}
    }

    fn make_room(&self) {
        std::fs::remove_file(self.ballast()).expect("it is there");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}

/// With `-l`, because a process that is still running after a failed test may have files open.
fn unmount(at: &Path) {
    Command::new("umount").arg("-l").arg(at).status().ok();
}

/// Claims and releases until the disk of this node fails. Then stops the process, which would wait for Prometheus.
async fn write_until_it_stops(cluster: &mut TestCluster, pod: &Pod, place: u16) {
    let (mut number, writing) = (0, pod);
    let write = async {
        loop {
            number += 1;
            let path = format!("/v1/claims/write-{place}-{number}");
            let body = json!({ "lock": format!("w-{place}"), "wait_ms": 1_000 });
            writing.send(Method::PUT, &path, Some(body)).await;
            writing.send(Method::DELETE, &path, None).await;
        }
    };
    let stopped = cluster.until("a failed write", async || {
        cluster.has_failed_disk(place).await.then_some(())
    });
    tokio::select! {
        () = stopped => {}
        () = write => {}
    }
    assert!(
        !cluster.stop(place).await,
        "node {place} must exit with an error"
    );
}

/// Claims and releases until a claim is refused. Existing files still have some free space.
async fn write_until_refused(pod: &Pod) -> Value {
    for number in 0..200_000 {
        let path = format!("/v1/claims/fill-{number}");
        let body = json!({ "lock": "lock-fill", "wait_ms": 0 });
        let answer = pod.send(Method::PUT, &path, Some(body)).await;
        if answer.status == 503 {
            return answer.body;
        }
        pod.send(Method::DELETE, &path, None).await;
    }
    panic!("no claim was refused although all disks are full");
}

/// Waits until the sidecar has found the leader.
async fn until_it_claims(pod: &Pod) {
    pod.until("the mode `normal`", async || {
        let answer = pod.get("/v1/mode").await;
        (answer.mode == "normal").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: needs root, to mount small disks"]
async fn full_disks_lose_nothing_and_claims_are_refused_with_an_error() {
    let mut cluster = TestCluster::of(3).prepare();
    let disks: Vec<Disk> = (1..=3)
        .map(|place| Disk::mount(cluster.data_dir(place)))
        .collect();
    cluster.start_founders();
    let leader = cluster.leader().await;
    let pod = cluster
        .pod()
        .flags(&["--no-delegations", "--session-ttl", "60s"])
        .start()
        .await;
    let held = Held::take(&pod, CLAIMS).await;

    // One disk is full: this node stops, and the others continue.
    let of = |place: u16| usize::from(place) - 1;
    disks[of(leader)].fill();
    write_until_it_stops(&mut cluster, &pod, leader).await;
    until_it_claims(&pod).await;
    pod.take("beside", "lock-beside").await;
    disks[of(leader)].make_room();
    cluster.start(leader, &[]);
    cluster
        .until("the node with room again", async || {
            (cluster.get(leader, "/readyz").await?.0 == 200).then_some(())
        })
        .await;

    // All disks are full: claims are refused with an error.
    disks.iter().for_each(Disk::fill);
    let refused = write_until_refused(&pod).await;
    assert!(refused["code"].is_string() && refused["retry_after_ms"].as_u64() > Some(0));
    let failure = async || {
        let failed = futures::future::join_all((1..=3).map(|place| cluster.has_failed_disk(place)));
        failed.await.contains(&true).then_some(())
    };
    cluster.until("a failed write", failure).await;
    held.check(&pod).await;

    // All disks have free space again.
    disks.iter().for_each(Disk::make_room);
    for place in 1..=3 {
        if cluster.has_failed_disk(place).await {
            cluster.stop(place).await;
            cluster.start(place, &[]);
        }
    }
    until_it_claims(&pod).await;
    let after = pod.take("after", "lock-after").await;
    held.check(&pod).await;
    for number in 0..CLAIMS {
        let body = json!({ "lock": format!("lock-{number}"), "wait_ms": 0 });
        let stolen = pod.put(&format!("d{number}"), body).await;
        assert_eq!(stolen.body["code"], "lock-held");
    }
    assert!(after["token"].as_u64().is_some());
}
