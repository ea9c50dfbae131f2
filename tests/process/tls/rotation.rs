//! Certificates and authorities are replaced under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use sidelock::tls::certificate_authority::CertificateAuthority;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{WAIT_MAX, until};
use sidelock_testkit::environment::clean_command;

use reqwest::Method;

const SHOP: &str = "spiffe://example.org/ns/shop/sa/till";
const VALID_SECONDS: &str = "sidelock_certificate_valid_seconds";

/// Waits until all nodes have reloaded their files and accept this certificate.
async fn nodes_trust(cluster: &TestCluster, file: &str) {
    for node in 1..=3 {
        let url = cluster.url(node, "/v1/cluster");
        until("a node that trusts", async || {
            // New credentials, so that each attempt has a handshake of its own.
            let credentials = cluster.certificates().credentials(Some(file));
            let answer = send_to_node(&credentials, Method::GET, &url, None).await?;
            (answer.0 == 200).then_some(())
        })
        .await;
    }
}

/// Waits until all nodes have reloaded their files and refuse this certificate.
async fn nodes_refuse(cluster: &TestCluster, file: &str) {
    for node in 1..=3 {
        let url = cluster.url(node, "/v1/cluster");
        until("a node that refuses", async || {
            let credentials = cluster.certificates().credentials(Some(file));
            let answer = send_to_node(&credentials, Method::GET, &url, None).await;
            answer.is_none().then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_is_replaced_under_load_without_a_failed_claim() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", SHOP);
    certificates.issue(&certificates.authority, "former", "former");
    // The sidecar's own file never changes. It learns new authorities over its stream.
    std::fs::copy(
        certificates.path("ca.pem"),
        certificates.path("first-ca.pem"),
    )
    .expect("copied");
    let mut cluster = TestCluster::of(3).tls(certificates).start_ready().await;
    let mut flags = cluster.certificates().flags("till");
    let last = flags.last_mut().expect("--tls-ca");
    *last = cluster
        .certificates()
        .path("first-ca.pem")
        .display()
        .to_string();
    let state = cluster.certificates().path("state");
    let start_sidecar = async |cluster: &TestCluster| {
        let pod = cluster.pod().tcp().flags(&flags).state_dir(&state);
        pod.start_live().await
    };
    let pod = start_sidecar(&cluster).await;
    until("a session", async || pod.session().await).await;

    let next = CertificateAuthority::new("next", 1).expect("an authority");
    let (stop, done) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU32::new(0)),
    );
    let load = tokio::spawn(load(
        pod.client(),
        pod.url(""),
        Arc::clone(&stop),
        Arc::clone(&done),
    ));

    // Trust both authorities, then issue certificates with the new one, then remove the old one.
    cluster.certificates().issue(&next, "watcher", "watcher");
    cluster
        .certificates()
        .trust(&[&cluster.certificates().authority, &next]);
    nodes_trust(&cluster, "watcher").await;
    nodes_trust(&cluster, "former").await;
    cluster.certificates().core(&next);
    cluster.certificates().issue(&next, "till", SHOP);
    let fresh = cluster.certificates().path("next-ca.pem");
    std::fs::write(&fresh, &next.pem).expect("written");
    until("nodes with new certificates", async || {
        let own = cluster
            .certificates()
            .credentials_trusting("watcher", "next-ca.pem");
        for node in 1..=3 {
            let url = cluster.url(node, "/readyz");
            send_to_node(&own, Method::GET, &url, None).await?;
        }
        Some(())
    })
    .await;
    until_users(&cluster, "tests", &[]).await;
    cluster.certificates().trust(&[&next]);
    nodes_refuse(&cluster, "former").await;
    // The sidecar has to open a new stream. It trusts the new authority although its file does not contain it.
    let leader = cluster.leader().await;
    cluster.kill(leader);
    cluster.start_member(leader, &[]);
    nodes_trust(&cluster, "watcher").await;
    // Claims alone would not show it, because the streams to the other nodes stay open.
    until("a stream to the restarted node", async || {
        let (_, status) = pod.request(Method::GET, "/v1/status", None).await;
        let nodes = status["cores"].as_array()?.iter();
        (nodes.filter(|node| node["connected"] == true).count() == 3).then_some(())
    })
    .await;
    let before = done.load(Ordering::Relaxed);
    until("claims after the rotation", async || {
        (load.is_finished() || done.load(Ordering::Relaxed) > before + 50).then_some(())
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    load.await.expect("no claim has failed");

    // The next process finds what this one has learned in the state directory.
    drop(pod);
    let pod = start_sidecar(&cluster).await;
    let granted = async || (pod.claim("after", "a").await.0 == 201).then_some(());
    until("a grant after the restart", granted).await;
    // Another --tls-ca withdraws that trust.
    drop(pod);
    let third = CertificateAuthority::new("third", 1).expect("an authority");
    std::fs::write(cluster.certificates().path("first-ca.pem"), third.pem).expect("written");
    let pod = start_sidecar(&cluster).await;
    pod.until_logged("learned before are forgotten").await;
}

/// Waits until `cluster status` shows three nodes, and exactly these users of an authority.
async fn until_users(cluster: &TestCluster, authority: &str, users: &[&str]) {
    until("the users of the authority", async || {
        let mut command =
            tokio::process::Command::from(clean_command(env!("CARGO_BIN_EXE_sidelock")));
        command.args(["cluster", "status", "--core-url", &cluster.url(1, "")]);
        let output = command
            .args(cluster.certificates().flags("watcher"))
            .output()
            .await
            .ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        let line = text
            .lines()
            .find(|it| it.starts_with(&format!("CA {authority} (")));
        let listed = line
            .and_then(|it| it.split_once("is used by: "))
            .unwrap_or_default()
            .1;
        (text.contains("node 1, node 2, node 3") && listed == users.join(", ")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_lapses_with_its_authority_and_its_holders_keep_their_locks() {
    let (files, next) = (
        Certificates::default(),
        CertificateAuthority::new("next", 1).unwrap(),
    );
    files.trust(&[&files.authority, &next]);
    files.issue(&files.authority, "till", SHOP);
    files.issue(&next, "watcher", "watcher");
    let cluster = TestCluster::of(3).tls(files).start_ready().await;
    let (files, pod) = (
        cluster.certificates(),
        cluster.pod().certificate("till").start().await,
    );
    let held = pod.take("holder", "a").await;
    files.core(&next);
    let straggler = format!("{SHOP} at 127.0.0.1");
    until_users(&cluster, "tests", &[&straggler]).await;
    // Keeps its connection.
    let operator = sidelock::tls::http_client::with_credentials(&files.credentials(Some("till")));
    let operator = operator.unwrap().timeout(WAIT_MAX).build().unwrap();
    let read = async || {
        let answer = operator
            .get(cluster.url(1, "/v1/cluster"))
            .send()
            .await
            .unwrap();
        let status = answer.status();
        answer.bytes().await.unwrap();
        status
    };
    assert_eq!(read().await, 200);

    files.trust(&[&next]);
    until("a refused read", async || {
        (read().await == 403).then_some(())
    })
    .await;
    for node in 1..=3 {
        cluster
            .until_logged(node, "closing a node's connection")
            .await;
    }
    cluster
        .until_logged(cluster.leader().await, "no longer trusted")
        .await;
    let (status, problem) = pod.claim("refused", "b").await;
    assert_eq!(problem["code"], "credentials-refused", "{status}");
    until_users(&cluster, "tests", &[&straggler]).await;

    files.issue(&next, "till", SHOP);
    until("a grant", async || {
        (pod.claim("later", "b").await.0 == 201).then_some(())
    })
    .await;
    let (status, renewed) = pod
        .request(
            Method::POST,
            "/v1/claims/holder/renew",
            Some(serde_json::json!({})),
        )
        .await;
    assert_eq!((status, &renewed["token"]), (200, &held["token"]));
}

/// Claims and releases locks without a pause. Every claim must be granted.
async fn load(client: reqwest::Client, url: String, stop: Arc<AtomicBool>, done: Arc<AtomicU32>) {
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let claim = format!("{url}/v1/claims/load-{number}");
        // A new lock each time, so that no delegation can answer.
        let body = serde_json::json!({ "lock": format!("load/{number}"), "wait_ms": 10_000 });
        let put = client
            .put(&claim)
            .json(&body)
            .send()
            .await
            .expect("an answer");
        assert_eq!(put.status().as_u16(), 201, "{:?}", put.text().await);
        let delete = client.delete(&claim).send().await.expect("an answer");
        assert_eq!(delete.status().as_u16(), 204);
        done.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_certificate_has_expired_is_not_ready() {
    let cluster = TestCluster::of(3)
        .tls(Certificates::default())
        .start_ready()
        .await;
    // Keeps its connection, because a new one would fail.
    let probe =
        sidelock::tls::http_client::with_credentials(&cluster.certificates().credentials(None));
    let probe = probe.unwrap().timeout(WAIT_MAX).build().unwrap();
    let readiness = async || {
        let answer = probe.get(cluster.url(1, "/readyz")).send().await;
        answer.unwrap().text().await.unwrap()
    };
    assert!(!readiness().await.contains("expired"));
    // A node takes a certificate only while it is valid.
    let seconds_left = async || {
        let answer = probe.get(cluster.url(1, "/metrics")).send().await;
        let metrics = answer.unwrap().text().await.unwrap();
        let mut lines = metrics.lines().filter(|it| it.starts_with(VALID_SECONDS));
        lines.next()?.rsplit(' ').next()?.parse::<f64>().ok()
    };
    until("a certificate that expires soon", async || {
        cluster.certificates().core_lasting(Duration::from_secs(5));
        tokio::time::sleep(Duration::from_millis(500)).await;
        seconds_left().await.filter(|seconds| *seconds <= 5.0)
    })
    .await;
    until("the reason", async || readiness().await.find("has expired")).await;
    cluster
        .certificates()
        .core(&cluster.certificates().authority);
    cluster.until_answer(1, "/readyz", 200, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_peers_would_refuse_waits_for_its_authority() {
    let certificates = Certificates::valid_for(9);
    certificates.issue(&certificates.authority, "till", SHOP);
    let cluster = TestCluster::of(1).tls(certificates).start_ready().await;
    let (files, next) = (
        cluster.certificates(),
        CertificateAuthority::new("next", 2).unwrap(),
    );
    files.core(&CertificateAuthority::load(&next.pem, &next.key_pem(), 30).unwrap());
    cluster
        .until_logged(1, "peers would refuse the new certificate")
        .await;
    let pod = cluster.pod().certificate("till").start().await;
    pod.take("c", "a").await;
    files.trust(&[&files.authority, &next]);
    // The gauge counts to the end of the authority, not to that of the new certificate.
    until("the new chain", async || {
        let days = cluster.metric(1, VALID_SECONDS).await? / 86_400.0;
        (1.9..=2.0).contains(&days).then_some(())
    })
    .await;
}
