//! Nodes get the keys for tokens from a local issuer, by OIDC discovery.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock::tls::listener::{ClientAuth, ListenerTls};
use sidelock_testkit::cluster::binary;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::cluster::{Certificates, Cluster, until};
use crate::tokens::Signer;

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
        self.published.lock().expect("no handler panics")
    }
}

async fn answer(State(issuer): State<Issuer>, uri: Uri) -> String {
    let mut published = issuer.published();
    match uri.path() {
        "/id/7/.well-known/openid-configuration" => {
            published.discoveries += 1;
            json!({ "issuer": published.name, "jwks_uri": format!("{}/keys", issuer.url) })
                .to_string()
        }
        "/id/7/keys" => published.jwks.clone(),
        _ => String::new(),
    }
}

async fn sidecar_with(cluster: &mut Cluster, file: &str, token: String) -> String {
    let path = |file| cluster.certificates.path(file).display().to_string();
    std::fs::write(path(file), token).expect("written");
    let flags = [
        format!("--tls-ca={}", path("ca.pem")),
        format!("--token-file={}", path(file)),
    ];
    cluster.sidecar(&flags).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_follow_the_keys_of_the_issuer_at_a_limited_rate() {
    let started = BootClock.now();
    let certificates = Certificates::new();
    let issuer = Issuer::start(&certificates).await;
    let token = |signer: &Signer| signer.token(&issuer.url, "sidelock", 3_600);
    let (old, new) = (Signer::new("old"), Signer::new("new"));
    issuer.published().jwks.clone_from(&old.jwks);
    issuer.published().name = "another issuer".to_owned();
    let ca = certificates.path("ca.pem").display().to_string();
    let flags = ["--token-issuer", &issuer.url, "--token-issuer-ca", &ca];
    let mut cluster = Cluster::start(certificates, &flags).await;

    let first = sidecar_with(&mut cluster, "first", token(&old)).await;
    assert_eq!(cluster.claim(&first, "early", "a").await.0, 503);
    issuer.published().name.clone_from(&issuer.url);
    until("the first keys", async || cluster.session(&first).await).await;

    issuer.published().jwks.clone_from(&new.jwks);
    let second = sidecar_with(&mut cluster, "second", token(&new)).await;
    until("the rotated key", async || cluster.session(&second).await).await;
    assert_eq!(cluster.claim(&second, "held", "b").await.0, 201);

    let unknown = sidecar_with(&mut cluster, "third", token(&Signer::new("unknown"))).await;
    until("the refusal", async || {
        let (status, problem) = cluster.claim(&unknown, "refused", "c").await;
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

#[test]
fn an_issuer_without_https_needs_a_key_file() {
    let certificates = Certificates::new();
    let output = Command::new(binary::path())
        .args([
            "core",
            "--node-id=1",
            "--token-issuer=kubernetes/serviceaccount",
            "--data-dir",
        ])
        .arg(certificates.path("data"))
        .args(certificates.flags("core"))
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("must begin with https://"), "{error}");
}
