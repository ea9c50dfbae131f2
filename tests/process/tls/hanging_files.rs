//! Files whose reads hang. A FIFO without a writer stands for a volume whose server is away.

use std::path::Path;

use rustix::fs::{CWD, Mode, mkfifoat};
use sidelock_testkit::cluster::certificates::{Certificates, replace};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{WAIT_MAX, until};

use crate::issuer::sidecar_with;
use sidelock_testkit::cluster::token_signer::{ISSUER, Signer};

fn make_hang(path: &Path) {
    let fifo = path.with_extension("fifo");
    mkfifoat(CWD, &fifo, Mode::RWXU).expect("a FIFO");
    std::fs::rename(fifo, path).expect("renamed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_whose_token_file_hangs_reconnects_with_its_last_token() {
    let (signer, certificates) = (Signer::new("k1"), Certificates::default());
    let jwks = certificates.path("jwks.json");
    replace(&jwks, &signer.jwks);
    let jwks_flag = format!("--token-jwks={}", jwks.display());
    let mut cluster = TestCluster::of(3)
        .tls(certificates)
        .flags(&[&jwks_flag, "--token-issuer", ISSUER])
        .start_ready()
        .await;
    let token = signer.token(ISSUER, "sidelock", 3_600);
    let sidecar = sidecar_with(&cluster, "token", token).await;
    until("a session", async || sidecar.session().await).await;

    make_hang(&cluster.certificates().path("token"));
    (1..=3).for_each(|node| cluster.kill(node));
    cluster.start_founders();
    let assert_grant = async || {
        until("a grant", async || {
            let name = rand::random::<u64>().to_string();
            (sidecar.claim(&name, &name).await.0 == 201).then_some(())
        })
        .await;
    };
    assert_grant().await;
    sidecar.until_logged("last token stays").await;

    cluster.until_ready().await;
    make_hang(&jwks);
    make_hang(&cluster.certificates().path("ca.pem"));
    cluster.until_logged(1, "jwks.json: reading it hangs").await;
    cluster.until_logged(1, "ca.pem: reading it hangs").await;
    sidecar.until_logged("ca.pem: reading it hangs").await;
    assert_grant().await;
    let has_succeeded = tokio::time::timeout(WAIT_MAX, cluster.stop(1)).await;
    assert_eq!(has_succeeded, Ok(true));
}
