//! Nodes get the keys for tokens from a local issuer, by OIDC discovery, and keep them while it is down.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock::tls::connector::Connector;
use sidelock::tls::listener::{ClientAuth, ListenerTls};
use sidelock::wire::v1::cluster_client::ClusterClient;
use sidelock_testkit::cluster::binary;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;
use sidelock_testkit::environment::clean_command;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::Code;
use tonic::transport::Endpoint;

use sidelock_testkit::cluster::token_signer::Signer;

const NO_KEYS: &str = "this node has no keys to check them";

#[derive(Clone)]
struct Issuer {
    url: String,
    published: Arc<Mutex<Published>>,
}

#[derive(Default)]
struct Published {
    name: String,
    jwks: String,
    discoveries: u64,
    outage: Option<Outage>,
}

#[derive(Clone, Copy)]
enum Outage {
    Errors,
    Hangs,
}

struct HttpsListener(TcpListener, TlsAcceptor);

impl axum::serve::Listener for HttpsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let (socket, peer) = self.0.accept().await.expect("the listener is open");
            if let Ok(stream) = self.1.accept(socket).await {
                return (stream, peer);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl Issuer {
    async fn start(certificates: &Certificates) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let issuer = Self {
            url: format!("https://{}/id/7", socket.local_addr().expect("is bound")),
            published: Arc::default(),
        };
        let tls = ListenerTls {
            credentials: certificates.credentials(Some("core")),
            client_auth: ClientAuth::Optional,
            protocol: "http/1.1",
        };
        let config = tls.into_config_source().expect("a server's certificate")();
        let router = axum::Router::new()
            .fallback(answer)
            .with_state(issuer.clone());
        tokio::spawn(axum::serve(HttpsListener(socket, config.into()), router).into_future());
        issuer
    }

    fn published(&self) -> MutexGuard<'_, Published> {
        self.published.lock()
    }
}

async fn answer(State(issuer): State<Issuer>, uri: Uri) -> Result<String, StatusCode> {
    let outage = issuer.published().outage;
    match outage {
        Some(Outage::Errors) => return Err(StatusCode::SERVICE_UNAVAILABLE),
        Some(Outage::Hangs) => std::future::pending().await,
        None => {}
    }
    let mut published = issuer.published();
    Ok(match uri.path() {
        "/id/7/.well-known/openid-configuration" => {
            published.discoveries += 1;
            json!({ "issuer": published.name, "jwks_uri": format!("{}/keys", issuer.url) })
                .to_string()
        }
        "/id/7/keys" => published.jwks.clone(),
        _ => String::new(),
    })
}

pub async fn sidecar_with(cluster: &TestCluster, file: &str, token: String) -> Pod {
    let path = cluster.certificates().path(file);
    std::fs::write(&path, token).expect("written");
    cluster.pod().tcp().token(&path).start_live().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_follow_the_keys_of_the_issuer_at_a_limited_rate() {
    let started = BootClock.now();
    let certificates = Certificates::default();
    let issuer = Issuer::start(&certificates).await;
    let token = |signer: &Signer| signer.token(&issuer.url, "sidelock", 3_600);
    let (old, new) = (Signer::new("old"), Signer::new("new"));
    issuer.published().jwks.clone_from(&old.jwks);
    issuer.published().name = "another issuer".to_owned();
    let ca = certificates.path("ca.pem").display().to_string();
    let flags = ["--token-issuer", &issuer.url, "--token-issuer-ca", &ca];
    let cluster = TestCluster::of(3).tls(certificates).flags(&flags).spawn();

    // No node has keys: none is ready, but sidecars with certificates work.
    cluster.leader().await;
    for node in 1..=3 {
        cluster.until_answer(node, "/readyz", 503, NO_KEYS).await;
    }
    let certified = cluster.pod().tcp().certificate("core").start().await;
    assert_eq!(certified.claim("certified", "d").await.0, 201);
    let first = sidecar_with(&cluster, "first", token(&old)).await;
    assert_eq!(first.claim("early", "a").await.0, 503);
    issuer.published().name.clone_from(&issuer.url);
    until("the first keys", async || first.session().await).await;
    cluster.until_answer(1, "/readyz", 200, "").await;

    issuer.published().jwks.clone_from(&new.jwks);
    let second = sidecar_with(&cluster, "second", token(&new)).await;
    until("the rotated key", async || second.session().await).await;
    assert_eq!(second.claim("held", "b").await.0, 201);

    let unknown = sidecar_with(&cluster, "third", token(&Signer::new("unknown"))).await;
    until("the refusal", async || {
        let (status, problem) = unknown.claim("refused", "c").await;
        assert_eq!(status, 503, "{problem}");
        (problem["code"] == "credentials-refused").then_some(())
    })
    .await;
    let discoveries = issuer.published().discoveries;
    let periods = 1 + BootClock.now().since(started).as_secs() / 5;
    assert!(
        discoveries <= 3 * periods,
        "{discoveries} in {periods} periods"
    );
}

/// A cluster whose nodes have stored the key of `signer`.
async fn cluster_with_keys(signer: &Signer) -> (TestCluster, Issuer) {
    let certificates = Certificates::default();
    let issuer = Issuer::start(&certificates).await;
    issuer.published().jwks.clone_from(&signer.jwks);
    issuer.published().name.clone_from(&issuer.url);
    let ca = certificates.path("ca.pem").display().to_string();
    let flags = ["--token-issuer", &issuer.url, "--token-issuer-ca", &ca];
    let cluster = TestCluster::of(3)
        .spare_node()
        .tls(certificates)
        .flags(&flags)
        .start_ready()
        .await;
    for node in 1..=3 {
        let stored = async || std::fs::metadata(keys_file(&cluster, node)).ok();
        until("stored keys", stored).await;
    }
    (cluster, issuer)
}

fn keys_file(cluster: &TestCluster, node: u16) -> PathBuf {
    cluster.data_dir(node).join("issuer-keys")
}

/// Whether a node accepts a stream with this token. `None` if it cannot decide.
async fn admits(cluster: &TestCluster, node: u16, token: &str) -> Option<bool> {
    let connector = Connector::new(Some(cluster.certificates().credentials(None)));
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.grpc(node))).ok()?;
    let channel = endpoint.connect_with_connector(connector).await.ok()?;
    let mut request = tonic::Request::new(futures::stream::pending());
    let header = format!("Bearer {token}").parse().ok()?;
    request.metadata_mut().insert("authorization", header);
    match ClusterClient::new(channel).session(request).await {
        Ok(_) => Some(true),
        Err(status) => (status.code() == Code::Unauthenticated).then_some(false),
    }
}

async fn until_all_admit(cluster: &TestCluster, token: &str, expected: bool) {
    for node in 1..=3 {
        until(
            &format!("admission {expected} at node {node}"),
            async || (admits(cluster, node, token).await? == expected).then_some(()),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_survive_a_restart_of_all_nodes_while_the_issuer_is_down() {
    let (old, new) = (Signer::new("old"), Signer::new("new"));
    let (mut cluster, issuer) = cluster_with_keys(&old).await;
    let token = |signer: &Signer| signer.token(&issuer.url, "sidelock", 3_600);
    let mut sidecars = Vec::new();
    for (outage, lock) in [(Outage::Hangs, "a"), (Outage::Errors, "b")] {
        issuer.published().outage = Some(outage);
        (1..=3).for_each(|node| cluster.kill(node));
        cluster.start_founders();
        until_all_admit(&cluster, &token(&old), true).await;
        let sidecar = sidecar_with(&cluster, lock, token(&old)).await;
        until("a session", async || sidecar.session().await).await;
        assert_eq!(sidecar.claim(lock, lock).await.0, 201);
        sidecars.push(sidecar);
    }
    cluster.until_logged(1, "503 Service Unav").await;

    issuer.published().jwks.clone_from(&new.jwks);
    issuer.published().outage = None;
    until_all_admit(&cluster, &token(&old), false).await;
    until_all_admit(&cluster, &token(&new), true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_empty_disk_gets_the_keys_from_its_peers() {
    let signer = Signer::new("only");
    let (mut cluster, issuer) = cluster_with_keys(&signer).await;
    issuer.published().outage = Some(Outage::Errors);

    cluster.kill(1);
    let mut stored = std::fs::read(keys_file(&cluster, 1)).unwrap();
    stored[100] ^= 1;
    std::fs::write(keys_file(&cluster, 1), stored).unwrap();
    cluster.start_member(1, &[]);
    cluster.until_logged(1, "the file is damaged").await;
    cluster.until_answer(1, "/readyz", 200, "").await;
    let token = signer.token(&issuer.url, "sidelock", 3_600);
    until_all_admit(&cluster, &token, true).await;

    // A replaced disk and a new node need the keys before they can become members.
    cluster.kill(2);
    cluster.wipe(2);
    for node in [2, 4] {
        cluster.start_member(node, &[]);
        let stored = async || std::fs::metadata(keys_file(&cluster, node)).ok();
        until("keys from a peer", stored).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_missed_a_rotation_gets_the_newer_keys_from_its_peers() {
    let (old, new) = (Signer::new("old"), Signer::new("new"));
    let (mut cluster, issuer) = cluster_with_keys(&old).await;
    let token = |signer: &Signer| signer.token(&issuer.url, "sidelock", 3_600);
    cluster.kill(3);
    issuer.published().jwks.clone_from(&new.jwks);
    until("the new key", async || {
        admits(&cluster, 1, &token(&new)).await?.then_some(())
    })
    .await;
    issuer.published().outage = Some(Outage::Errors);
    cluster.start_member(3, &[]);
    until_all_admit(&cluster, &token(&old), false).await;
    until_all_admit(&cluster, &token(&new), true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn useless_answers_of_the_issuer_leave_the_keys_in_use() {
    let signer = Signer::new("good");
    let (mut cluster, issuer) = cluster_with_keys(&signer).await;
    let token = signer.token(&issuer.url, "sidelock", 3_600);
    for (jwks, error) in [
        ("<html>", "expected value"),
        (r#"{"keys": []}"#, "contains no key"),
        (
            r#"{"keys": [{"kty": "oct", "k": "AA"}]}"#,
            "no valid public",
        ),
    ] {
        issuer.published().jwks = jwks.to_owned();
        // A node fetches at its start.
        cluster.kill(1);
        cluster.start_member(1, &[]);
        cluster.until_logged(1, error).await;
        until_all_admit(&cluster, &token, true).await;
    }
}

#[test]
fn an_issuer_without_https_needs_a_key_file() {
    let certificates = Certificates::default();
    let output = clean_command(binary::path())
        .args([
            "core",
            "--node-id=1",
            "--token-issuer=kubernetes/serviceaccount",
            "--data-dir",
        ])
        .arg(certificates.path("data"))
        .args(certificates.flags("core"))
        .output_in_time()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("must begin with https://"), "{error}");
}
