//! Tests of the webhook over real sockets: TLS, timeouts, reloaded files and shutdown.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use sidelock::injector::webhook::kubernetes_client::{ApiServer, ApiServerError};
use sidelock::injector::webhook::server;
use sidelock::injector::webhook::server::{Config, ShutdownTokens};
use sidelock::injector::webhook::tls_files;
use sidelock::platform::file_descriptors;
use sidelock::tls::pem::crypto_provider;
use sidelock_testkit::cluster::wait::in_time;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::support::{pod, review, settings, version};

const NAME: &str = "sidelock-injector.sidelock.svc";
/// Much longer than anything in these tests takes.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A self-signed certificate and its key, as PEM.
fn certificate(name: &str) -> (String, String) {
    let generated = rcgen::generate_simple_self_signed([name.to_owned()]).expect("a certificate");
    (generated.cert.pem(), generated.signing_key.serialize_pem())
}

fn write_certificate(folder: &Path, name: &str) -> String {
    let (chain, key) = certificate(name);
    std::fs::write(folder.join("tls.crt"), &chain).expect("written");
    std::fs::write(folder.join("tls.key"), key).expect("written");
    chain
}

struct Webhook {
    address: SocketAddr,
    folder: TempDir,
    /// The current certificate of the webhook, PEM.
    chain: String,
    shutdown: ShutdownTokens,
    serving: JoinHandle<()>,
}

impl Webhook {
    async fn start(change: impl FnOnce(&mut Config, &Path)) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let chain = write_certificate(folder.path(), NAME);
        let files = ["tls.crt", "tls.key"].map(|name| folder.path().join(name));
        let [chain_file, key_file] = files;
        let mut config = Config {
            settings: settings(),
            tls_config: tls_files::watch_server_config(chain_file, key_file)
                .expect("a certificate"),
            ca_bundle: None,
            api_server: None,
        };
        change(&mut config, folder.path());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let shutdown = ShutdownTokens::default();
        let serving = tokio::spawn(server::serve(config, vec![listener], shutdown.clone()));
        Self {
            address,
            folder,
            chain,
            shutdown,
            serving,
        }
    }

    async fn connect(&self) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        let chain = CertificateDer::from_pem_slice(self.chain.as_bytes()).expect("PEM");
        roots.add(chain).expect("a certificate");
        let config = ClientConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])
            .expect("a version")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let socket = TcpStream::connect(self.address).await?;
        let name = ServerName::try_from(NAME).expect("a name");
        let connector = TlsConnector::from(Arc::new(config));
        in_time(connector.connect(name, socket)).await
    }

    async fn client(&self) -> SendRequest<Full<Bytes>> {
        let stream = self.connect().await.expect("a connection");
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP");
        tokio::spawn(connection);
        sender
    }

    /// Opens a connection for one request. Returns the status and the body.
    async fn call(&self, method: &str, path: &str, body: impl Into<Bytes>) -> (u16, Value) {
        call(&mut self.client().await, method, path, body).await
    }

    async fn stop(self) {
        self.shutdown.closing.cancel();
        let ended = timeout(WAIT_MAX, self.serving).await;
        ended.expect("in time").expect("without a panic");
    }
}

async fn call(
    client: &mut SendRequest<Full<Bytes>>,
    method: &str,
    path: &str,
    body: impl Into<Bytes>,
) -> (u16, Value) {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", NAME)
        .body(Full::new(body.into()))
        .expect("a request");
    in_time(client.ready()).await.expect("an open connection");
    let response = in_time(client.send_request(request))
        .await
        .expect("a response");
    let status = response.status().as_u16();
    let body = in_time(response.into_body().collect())
        .await
        .expect("a body")
        .to_bytes();
    (status, serde_json::from_slice(&body).expect("JSON"))
}

fn review_body() -> String {
    review(&pod(Some("true")), "shop").to_string()
}

fn decode_patch(response: &Value) -> Vec<Value> {
    let patch = response["response"]["patch"].as_str().expect("a patch");
    let patch = STANDARD.decode(patch).expect("base64");
    serde_json::from_slice(&patch).expect("a list")
}

#[tokio::test]
async fn a_connection_serves_several_reviews() {
    let webhook = Webhook::start(|_, _| {}).await;
    let mut client = webhook.client().await;
    for _ in 0..3 {
        let (status, response) =
            call(&mut client, "POST", "/inject?timeout=5s", review_body()).await;
        assert_eq!(status, 200);
        assert_eq!(response["response"]["allowed"], true);
        assert!(!decode_patch(&response).is_empty());
    }
    assert_eq!(webhook.call("GET", "/livez", "").await.0, 200);
    assert_eq!(webhook.call("GET", "/readyz", "").await.0, 200);
    webhook.stop().await;
}

#[tokio::test]
async fn an_invalid_request_gets_a_problem() {
    let webhook = Webhook::start(|_, _| {}).await;
    for (method, path, body, status, code) in [
        ("POST", "/inject", "{}".to_owned(), 400, "invalid-request"),
        ("POST", "/inject", String::new(), 400, "invalid-request"),
        (
            "POST",
            "/inject",
            "[".repeat(100_000),
            400,
            "invalid-request",
        ),
        ("POST", "/inject", " ".repeat(3 << 20), 413, "too-large"),
        ("GET", "/inject", String::new(), 405, "method-not-allowed"),
        ("GET", "/", String::new(), 404, "not-found"),
    ] {
        let (got, problem) = webhook.call(method, path, body).await;
        assert_eq!((got, problem["code"].as_str()), (status, Some(code)));
        assert_eq!(problem["status"], status);
    }
    // An invalid pod is still admitted.
    let invalid_pod = review(&json!({"metadata": {}, "spec": 5}), "shop").to_string();
    let (status, response) = webhook.call("POST", "/inject", invalid_pod).await;
    assert_eq!(status, 200);
    assert_eq!(response["response"]["allowed"], true);
    webhook.stop().await;
}

/// The API server waits for only 5 s.
#[tokio::test]
async fn an_incomplete_review_gets_a_response_in_time() {
    let webhook = Webhook::start(|_, _| {}).await;
    let mut stream = webhook.connect().await.expect("a connection");
    let head = "POST /inject HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n{";
    stream.write_all(head.as_bytes()).await.expect("sent");
    let mut response = vec![0; 12];
    let read = timeout(Duration::from_secs(5), stream.read_exact(&mut response));
    read.await.expect("in time").expect("a response");
    assert_eq!(String::from_utf8_lossy(&response), "HTTP/1.1 408");
    webhook.stop().await;
}

#[tokio::test]
async fn slow_headers_and_connections_without_tls_are_closed() {
    let webhook = Webhook::start(|_, _| {}).await;
    let mut slow = webhook.connect().await.expect("a connection");
    slow.write_all(b"POST /inject HT").await.expect("sent");
    let mut silent = TcpStream::connect(webhook.address).await.expect("a socket");
    let mut plain = TcpStream::connect(webhook.address).await.expect("a socket");
    plain
        .write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .expect("sent");
    let closed = async {
        let mut text = Vec::new();
        // The connection may end with or without a TLS alert, but not with a response.
        drop(plain.read_to_end(&mut text).await);
        assert!(!text.starts_with(b"HTTP"));
        drop(silent.read_to_end(&mut text).await);
        text.clear();
        drop(slow.read_to_end(&mut text).await);
        assert!(!text.starts_with(b"HTTP/1.1 2"));
    };
    timeout(WAIT_MAX, closed).await.expect("in time");
    webhook.stop().await;
}

/// Other clients must not keep the API server away.
#[tokio::test]
async fn idle_connections_make_room_for_reviews_and_probes() {
    file_descriptors::raise_limit().expect("the hard limit may be reached");
    let webhook = Webhook::start(|_, _| {}).await;
    let mut silent = Vec::new();
    for _ in 0..600 {
        silent.push(TcpStream::connect(webhook.address).await.expect("a socket"));
    }
    let requests = async {
        assert_eq!(webhook.call("POST", "/inject", review_body()).await.0, 200);
        assert_eq!(webhook.call("GET", "/livez", "").await.0, 200);
    };
    timeout(WAIT_MAX, requests).await.expect("in time");
    let first = timeout(WAIT_MAX, silent[0].read(&mut [0])).await;
    assert!(matches!(first.expect("in time"), Ok(0) | Err(_)));
    webhook.stop().await;
}

#[tokio::test]
async fn a_new_certificate_is_used_for_new_connections() {
    let mut webhook = Webhook::start(|_, _| {}).await;
    let mut old = webhook.client().await;
    webhook.chain = write_certificate(webhook.folder.path(), NAME);
    let reloaded = async {
        while webhook.connect().await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_MAX, reloaded).await.expect("in time");
    // Existing connections stay open.
    assert_eq!(
        call(&mut old, "POST", "/inject", review_body()).await.0,
        200
    );

    // Only the key has changed yet, so the previous pair stays in use.
    let (_, other_key) = certificate(NAME);
    std::fs::write(webhook.folder.path().join("tls.key"), other_key).expect("written");
    assert_eq!(webhook.call("POST", "/inject", review_body()).await.0, 200);
    webhook.stop().await;
}

#[tokio::test]
async fn new_authorities_are_copied_into_new_pods() {
    let (first, _) = certificate("first");
    let (second, _) = certificate("second");
    let webhook = Webhook::start(|config, folder| {
        let path = folder.join("ca.pem");
        std::fs::write(&path, &first).expect("written");
        config.ca_bundle = Some(tls_files::watch_ca_bundle(path).expect("authorities"));
    })
    .await;
    let authorities = async || {
        let (_, response) = webhook.call("POST", "/inject", review_body()).await;
        let patch = decode_patch(&response);
        let mut operations = patch.iter();
        let annotations = operations.find(|it| it["path"] == "/metadata/annotations");
        annotations.expect("annotations")["value"]["sidelock.dev/ca"].clone()
    };
    assert_eq!(authorities().await, json!(first));
    std::fs::write(webhook.folder.path().join("ca.pem"), &second).expect("written");
    let changed = async {
        while authorities().await != json!(second) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_MAX, changed).await.expect("in time");
    webhook.stop().await;
}

#[test]
fn invalid_files_are_rejected_at_startup() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    write_certificate(folder.path(), NAME);
    let (_, other_key) = certificate(NAME);
    std::fs::write(path("other.key"), other_key).expect("written");
    std::fs::write(path("empty"), "").expect("written");
    for (chain, key) in [
        ("tls.crt", "other.key"),
        ("tls.crt", "empty"),
        ("empty", "tls.key"),
        ("tls.key", "tls.key"),
        ("tls.crt", "missing"),
    ] {
        let certificate = tls_files::watch_server_config(path(chain), path(key));
        certificate.expect_err("no pair");
    }
    tls_files::watch_ca_bundle(path("empty")).expect_err("no authorities");
    tls_files::watch_ca_bundle(path("tls.crt")).expect("authorities");
}

#[tokio::test]
async fn during_shutdown_it_serves_until_it_closes() {
    let webhook = Webhook::start(|_, _| {}).await;
    let mut client = webhook.client().await;
    webhook.shutdown.draining.cancel();
    assert_eq!(call(&mut client, "GET", "/readyz", "").await.0, 503);
    assert_eq!(call(&mut client, "GET", "/livez", "").await.0, 200);
    // Clients that do not know yet still get responses.
    assert_eq!(webhook.call("POST", "/inject", review_body()).await.0, 200);
    let address = webhook.address;
    webhook.stop().await;
    TcpStream::connect(address).await.expect_err("closed");
    let idle = timeout(WAIT_MAX, client.ready()).await.expect("in time");
    idle.expect_err("closed");
}

/// An API server that sends one of these responses on each connection. It expects the token `abc`.
async fn api_server(folder: &Path, responses: Vec<&'static str>) -> ApiServer {
    let (chain, key) = certificate("127.0.0.1");
    std::fs::write(folder.join("ca.crt"), &chain).expect("written");
    std::fs::write(folder.join("token"), "abc\n").expect("written");
    let chain = CertificateDer::from_pem_slice(chain.as_bytes()).expect("PEM");
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("PEM");
    let config = ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&TLS13])
        .expect("a version")
        .with_no_client_auth()
        .with_single_cert(vec![chain], key)
        .expect("a pair");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        for response in responses {
            let (socket, _) = listener.accept().await.expect("a caller");
            let Ok(mut stream) = acceptor.accept(socket).await else {
                continue;
            };
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.expect("a head"));
            }
            let head = String::from_utf8_lossy(&head).to_ascii_lowercase();
            assert!(head.starts_with("get /version http/1.1\r\n"), "{head}");
            assert!(head.contains("\r\nauthorization: bearer abc\r\n"), "{head}");
            stream.write_all(response.as_bytes()).await.expect("sent");
            stream.shutdown().await.expect("ended");
        }
    });
    ApiServer {
        host: "127.0.0.1".to_owned(),
        port,
        ca_file: folder.join("ca.crt"),
        token_file: folder.join("token"),
    }
}

const VERSION: &str = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n\
                       {\"major\": \"1\", \"minor\": \"33\", \"gitVersion\": \"v1.33.1\"}";
const FORBIDDEN: &str = "HTTP/1.1 403 Forbidden\r\ncontent-length: 2\r\n\r\n{}";
const NONSENSE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";

#[tokio::test]
async fn the_version_is_read_from_the_api_server() {
    let folder = tempfile::tempdir().expect("a folder");
    let api_server = api_server(folder.path(), vec![VERSION, FORBIDDEN, NONSENSE]).await;
    assert_eq!(
        api_server.fetch_version().await.expect("a response"),
        version("1.33")
    );
    let forbidden = api_server.fetch_version().await.expect_err("an error");
    assert!(forbidden.to_string().contains("403"), "{forbidden}");
    let nonsense = api_server.fetch_version().await.expect_err("no version");
    assert!(matches!(nonsense, ApiServerError::Invalid(_)), "{nonsense}");
}

#[tokio::test]
async fn a_server_with_another_authority_is_rejected() {
    let folder = tempfile::tempdir().expect("a folder");
    let api_server = api_server(folder.path(), vec![VERSION]).await;
    let (other, _) = certificate("127.0.0.1");
    std::fs::write(folder.path().join("ca.crt"), other).expect("written");
    let error = api_server
        .fetch_version()
        .await
        .expect_err("another authority");
    assert!(matches!(error, ApiServerError::Io(..)), "{error}");
}

#[tokio::test]
async fn the_webhook_is_not_ready_before_the_version_is_known() {
    let account = tempfile::tempdir().expect("a folder");
    let api_server = api_server(account.path(), vec![FORBIDDEN, VERSION]).await;
    let webhook = Webhook::start(|config, _| {
        config.settings.kubernetes_version = None;
        config.api_server = Some(api_server);
    })
    .await;
    // The first response is an error, and the second request follows after a second.
    assert_eq!(webhook.call("GET", "/readyz", "").await.0, 503);
    // A pod must not be admitted without its sidecar meanwhile.
    let (status, problem) = webhook.call("POST", "/inject", review_body()).await;
    assert_eq!(status, 503);
    assert!(problem.to_string().contains("not known yet"), "{problem}");
    let ready = async {
        while webhook.call("GET", "/readyz", "").await.0 != 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_MAX, ready).await.expect("in time");
    let (_, response) = webhook.call("POST", "/inject", review_body()).await;
    assert!(!decode_patch(&response).is_empty());
    webhook.stop().await;
}
