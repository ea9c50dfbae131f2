//! A sidecar whose cluster is restored from a backup.

use std::path::Path;
use std::time::Duration;

use sidelock::core::backup::restore::RestoreOptions;
use sidelock::core::node::{Config, CoreNode};
use sidelock::sidecar::runtime::driver::{self, Driver};
use sidelock::sidecar::service::{ClaimEventKind, ClaimReason, ClaimRequest, ClaimState, Sidecar};

use crate::proxied_node::{claim_granted, clock, exclusive, id, in_time, until, waiting};

use sidelock_testkit::cluster::ports;

/// A node that always has the same address.
async fn start(dir: &Path, port: u16, backup: Option<&Path>) -> CoreNode {
    let config = Config {
        grpc_listen: ([127, 0, 0, 1], port).into(),
        restore: backup.map(|path| RestoreOptions {
            path: path.to_owned(),
            quarantine: Some(Duration::from_millis(300)),
            token_floor: None,
        }),
        ..Config::single_node(dir.to_owned())
    };
    let node = CoreNode::start(config, clock()).await;
    node.expect("the node starts")
}

async fn write_backup(node: &CoreNode, path: &Path) {
    let url = format!("http://{}/v1/backup", node.http_addr());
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
    let (old, new) = (dir.path().join("old"), dir.path().join("new"));
    let backup = dir.path().join("backup");
    let port = ports::free_port();
    let node = start(&old, port, None).await;
    let address = format!("127.0.0.1:{port}");
    let driver = Driver::start(
        driver::Config::new(vec![address], "pod".to_owned()),
        clock(),
    );
    let plain = claim_granted(&driver, "plain", exclusive("a")).await;
    let durable = ClaimRequest {
        is_durable: true,
        ttl: Duration::from_secs(60),
        ..exclusive("b")
    };
    let durable = claim_granted(&driver, "durable", durable).await;
    write_backup(&node, &backup).await;
    let late = claim_granted(&driver, "late", exclusive("c")).await;
    node.shutdown().await;

    let node = start(&new, port, Some(&backup)).await;
    until(&driver, "plain", ClaimEventKind::Lost).await;
    let view = in_time(driver.claim_view(&id("plain"), None, Duration::ZERO)).await;
    let view = view.expect("known");
    assert_eq!(view.reason, Some(ClaimReason::ClusterRestored));
    // Refused until the quarantine is over.
    let next = loop {
        let request = driver.claim(id("next"), waiting("c"), Default::default());
        if let Ok(answer) = in_time(request).await {
            break answer;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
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
    node.shutdown().await;

    // The old cluster is started by mistake.
    let _node = start(&old, port, None).await;
    let request = driver.claim(id("never"), exclusive("d"), Default::default());
    assert!(in_time(request).await.is_err(), "the sidecar went back");
}
