//! A sidecar whose cluster is restored from a backup.

use std::path::{Path, PathBuf};
use std::time::Duration;

use sidelock::core::backup::restore::RestoreOptions;
use sidelock::sidecar::service::{
    ClaimError, ClaimEventKind, ClaimReason, ClaimRequest, ClaimState, Sidecar, Unavailable,
};
use sidelock_testkit::cluster::claims::{claim_granted, exclusive, id, until, waiting};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{self, in_time};

use sidelock_testkit::cluster::ports;

/// A cluster of one node at this port.
async fn start(port: u16, backup: Option<PathBuf>) -> TestCluster {
    let builder = TestCluster::of(1).configure(move |config| {
        config.grpc_listen.set_port(port);
        config.restore = backup.clone().map(|path| RestoreOptions {
            path,
            quarantine: Some(Duration::from_millis(300)),
            token_floor: None,
        });
    });
    builder.start_in_process().await
}

async fn write_backup(cluster: &TestCluster, path: &Path) {
    let url = cluster.url(1, "/v1/backup");
    let answer = sidelock_testkit::cluster::http::client()
        .get(url)
        .send()
        .await
        .expect("the node answers");
    assert!(answer.status().is_success(), "{answer:?}");
    let bytes = answer.bytes().await.expect("the backup is complete");
    std::fs::write(path, bytes).expect("the file is ours");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_follows_a_restored_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let backup = dir.path().join("backup");
    let port = ports::free_port();
    let mut old = start(port, None).await;
    let driver = old.sidecar("pod");
    let plain = claim_granted(&driver, "plain", exclusive("a")).await;
    let durable = ClaimRequest {
        is_durable: true,
        ttl: Duration::from_secs(60),
        ..exclusive("b")
    };
    let durable = claim_granted(&driver, "durable", durable).await;
    write_backup(&old, &backup).await;
    let late = claim_granted(&driver, "late", exclusive("c")).await;
    old.shutdown(1).await;

    let mut new = start(port, Some(backup)).await;
    until(&driver, "plain", ClaimEventKind::Lost).await;
    let view = in_time(driver.claim_view(&id("plain"), None, Duration::ZERO)).await;
    let view = view.expect("known");
    assert_eq!(view.reason, Some(ClaimReason::ClusterRestored));
    // Refused until the quarantine is over.
    let next = wait::until("the end of the quarantine", async || {
        let request = driver.claim(id("next"), waiting("c"), Default::default());
        request.await.ok()
    })
    .await;
    let next = match next {
        sidelock::sidecar::service::ClaimAnswer::Granted(view) => view,
        other => panic!("not granted: {other:?}"),
    };
    assert!(next.tokens[0] > late.tokens[0].max(plain.tokens[0]));
    let view = in_time(driver.claim_view(&id("durable"), None, Duration::ZERO)).await;
    assert_eq!(view.expect("known").state, ClaimState::Jeopardy);
    let renewed = in_time(driver.renew(&id("durable"), None, None)).await;
    let renewed = renewed.expect("a durable claim survives");
    assert_eq!(renewed.state, ClaimState::Granted);
    assert!(renewed.tokens[0] > durable.tokens[0]);
    new.shutdown(1).await;

    // The old cluster is started by mistake.
    old.start_in_process(old.config(1)).await;
    // A claim also fails while the sidecar has not reached the node yet, so only this cause counts.
    let cause = wait::until("the refusal of the old cluster", async || {
        let request = driver.claim(id("never"), exclusive("d"), Default::default());
        match request.await.expect_err("the sidecar went back") {
            ClaimError::Unavailable(Unavailable::Outage { cause, .. }) => {
                Some(cause.to_string()).filter(|it| it.contains("the node belongs to cluster"))
            }
            _ => None,
        }
    })
    .await;
    assert!(cause.contains("--state-dir"), "{cause}");
}
