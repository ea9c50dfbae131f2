//! Files whose reads hang. A FIFO without a writer stands for a volume whose server is away.

use std::path::Path;

use rustix::fs::{CWD, Mode, mkfifoat};

use crate::cluster::{Certificates, Cluster, replace, until};
use crate::issuer::sidecar_with;
use crate::tokens::{ISSUER, Signer};

fn make_hang(path: &Path) {
    let fifo = path.with_extension("fifo");
    mkfifoat(CWD, &fifo, Mode::RWXU).expect("a FIFO");
    std::fs::rename(fifo, path).expect("renamed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_whose_token_file_hangs_reconnects_with_its_last_token() {
    let (signer, certificates) = (Signer::new("k1"), Certificates::new());
    let jwks = certificates.path("jwks.json");
    replace(&jwks, &signer.jwks);
    let jwks_flag = format!("--token-jwks={}", jwks.display());
    let mut cluster = Cluster::start(certificates, &[&jwks_flag, "--token-issuer", ISSUER]).await;
    let token = signer.token(ISSUER, "sidelock", 3_600);
    let sidecar = sidecar_with(&mut cluster, "token", token).await;
    until("a session", async || cluster.session(&sidecar).await).await;

    make_hang(&cluster.certificates.path("token"));
    (1..=3).for_each(|node| cluster.stop_node(node));
    (1..=3).for_each(|node| cluster.start_node_as_before(node));
    let assert_grant = async |cluster: &Cluster| {
        until("a grant", async || {
            let name = rand::random::<u64>().to_string();
            (cluster.claim(&sidecar, &name, &name).await.0 == 201).then_some(())
        })
        .await;
    };
    assert_grant(&cluster).await;
    cluster.until_logged("sidecar-0", "last token stays").await;

    for node in 1..=3 {
        cluster.until_answer(node, "/readyz", 200, "").await;
    }
    make_hang(&jwks);
    make_hang(&cluster.certificates.path("ca.pem"));
    cluster
        .until_logged("node-1", "jwks.json: reading it hangs")
        .await;
    for process in ["node-1", "sidecar-0"] {
        cluster
            .until_logged(process, "ca.pem: reading it hangs")
            .await;
    }
    assert_grant(&cluster).await;
    assert_eq!(cluster.terminate_node(1).await, Some(0));
}
