//! Which clients may connect, and who may use a session.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use sidelock::tls::certificate_authority::Subject;
use sidelock::tls::connector::Connector;
use sidelock::tls::credentials::Credentials;
use sidelock::tls::pem;
use sidelock::wire::v1;
use sidelock::wire::v1::cluster_client::ClusterClient;
use sidelock::wire::v1::membership_client::MembershipClient;
use sidelock::wire::v1::raft_client::RaftClient;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::version::TLS13;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

const SHOP: &str = "spiffe://example.org/ns/shop/sa/till";
const OTHER: &str = "spiffe://example.org/ns/other/sa/thief";

async fn channel(to: &str, credentials: Option<Credentials>) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(format!("http://{to}")).expect("an address");
    let endpoint = endpoint.connect_timeout(Duration::from_secs(5));
    let connector = Connector::new(credentials);
    let connected = endpoint.connect_with_connector(connector).await;
    connected.map_err(|error| format!("{error:?}"))
}

/// Opens the session with this key at the leader. Returns its id and its stream.
async fn open(
    cluster: &TestCluster,
    credentials: &Credentials,
    key: u8,
) -> Result<(u64, Streaming<v1::CoreFrame>), Status> {
    for node in (1..=3).cycle().take(60) {
        let channel = channel(&cluster.grpc(node), Some(credentials.clone())).await;
        let mut client = ClusterClient::new(channel.expect("a connection"));
        let frame = v1::SidecarFrame {
            open: Some(v1::OpenSession {
                key: vec![key; 16],
                ttl_ms: 10_000,
                identity: "pod".to_owned(),
                generation: 1,
                // The node must ignore this and use the certificate.
                principal: SHOP.to_owned(),
                name_prefix: "".into(),
            }),
            ..v1::SidecarFrame::default()
        };
        let frames = tokio_stream::once(frame).chain(tokio_stream::pending());
        let mut answers = in_time(client.session(frames)).await?.into_inner();
        let mut leads = true;
        while leads {
            let answer = in_time(answers.message())
                .await?
                .expect("the stream stands");
            if let Some(attached) = answer.attached {
                return Ok((attached.session, answers));
            }
            leads = answer.leader.is_none_or(|leader| leader.serving);
        }
        // An election may be under way.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("no node serves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_clients_with_a_certificate_can_take_locks() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", SHOP);
    let stranger = sidelock::tls::certificate_authority::CertificateAuthority::new("strangers", 1)
        .expect("an authority");
    certificates.issue(&stranger, "stranger", SHOP);
    let cluster = TestCluster::of(3).tls(certificates).start_ready().await;
    let pod = cluster.pod().tcp().certificate("till").start().await;
    let (status, claim) = pod.claim("c1", "a").await;
    assert_eq!((status, &claim["state"]), (201, &json!("granted")));
    let (_, lock) = pod
        .request(
            reqwest::Method::GET,
            "/v1/locks/a?consistency=linearizable",
            None,
        )
        .await;
    let holder = lock["holders"][0].to_string();
    assert!(
        holder.contains(SHOP),
        "the holder has the identity of the certificate: {lock}"
    );
    pod.release("c1").await;

    // Neither without TLS, nor without a certificate, nor with one of another authority.
    let node = cluster.grpc(1);
    let identify = async |credentials: Option<Credentials>| -> Result<(), String> {
        let channel = channel(&node, credentials).await?;
        let mut client = MembershipClient::new(channel);
        let answer = in_time(client.identify(v1::IdentifyRequest {})).await;
        answer.map(drop).map_err(|status| format!("{status:?}"))
    };
    assert!(identify(None).await.is_err());
    assert!(
        identify(Some(cluster.certificates().credentials(None)))
            .await
            .is_err()
    );
    let strange = cluster.certificates().credentials(Some("stranger"));
    assert!(identify(Some(strange)).await.is_err());
    let ours = cluster.certificates().credentials(Some("core"));
    identify(Some(ours)).await.expect("a node may call");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_is_no_node() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", SHOP);
    let cluster = TestCluster::of(3).tls(certificates).start_ready().await;
    let till = cluster.certificates().credentials(Some("till"));
    let channel = channel(&cluster.grpc(1), Some(till))
        .await
        .expect("a connection");
    let answer =
        in_time(MembershipClient::new(channel.clone()).identify(v1::IdentifyRequest {})).await;
    assert_eq!(answer.expect_err("no node").code(), Code::PermissionDenied);
    let vote = in_time(RaftClient::new(channel).vote(v1::VoteRequest::default())).await;
    assert_eq!(vote.expect_err("no node").code(), Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_belongs_to_the_identity_that_opened_it() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", SHOP);
    certificates.issue(&certificates.authority, "thief", OTHER);
    let cluster = TestCluster::of(3).tls(certificates).start_ready().await;
    let till = cluster.certificates().credentials(Some("till"));
    let thief = cluster.certificates().credentials(Some("thief"));
    let (session, mut stream) = open(&cluster, &till, 7).await.expect("a session");
    let refused = open(&cluster, &thief, 7).await;
    assert_eq!(
        refused.expect_err("of somebody else").code(),
        Code::PermissionDenied
    );
    // The attempt does not end the stream of the real owner.
    let response = tokio::time::timeout(Duration::from_secs(1), stream.message()).await;
    assert!(response.is_err(), "{response:?}");
    let again = open(&cluster, &till, 7).await.expect("the same session");
    assert_eq!(again.0, session);
    let other = open(&cluster, &thief, 8).await.expect("one of its own");
    assert_ne!(other.0, session);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_without_a_handshake_do_not_block_others() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", SHOP);
    let cluster = TestCluster::of(3).tls(certificates).start_ready().await;
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(TcpStream::connect(cluster.grpc(1)).await.expect("a socket"));
    }
    let pod = cluster.pod().tcp().certificate("till").start().await;
    assert_eq!(pod.claim("c1", "a").await.0, 201);
    // The node closes them after a while.
    for mut socket in silent {
        let mut byte = [0];
        let closed = tokio::time::timeout(Duration::from_secs(20), socket.read(&mut byte));
        let closed = closed.await.expect("closed in time");
        assert!(matches!(closed, Ok(0) | Err(_)), "{closed:?}");
    }
}

/// Sends a GET with a certificate that Sidelock itself would refuse to use, because it contains no valid identity. Returns the
/// status.
async fn status_of(cluster: &TestCluster, file: &str, path: &str) -> u16 {
    let read = |name: &str| fs::read(cluster.certificates().path(name)).expect("a file");
    let parse_certificates =
        |name: &str| pem::parse_certificates(&read(name)).expect("certificates");
    let roots = pem::root_store(&parse_certificates("ca.pem")).expect("authorities");
    let key = pem::parse_key(&read(&format!("{file}-key.pem"))).expect("a key");
    let config = ClientConfig::builder_with_provider(pem::crypto_provider())
        .with_protocol_versions(&[&TLS13])
        .expect("a version that we have")
        .with_root_certificates(roots)
        .with_client_auth_cert(parse_certificates(&format!("{file}.pem")), key)
        .expect("they fit");
    let url = cluster.url(1, "");
    let at = url.strip_prefix("https://").expect("it is TLS");
    let socket = TcpStream::connect(at).await.expect("it listens");
    let name = ServerName::try_from("localhost").expect("a name");
    let connector = TlsConnector::from(Arc::new(config));
    let mut stream = in_time(connector.connect(name, socket))
        .await
        .expect("a handshake");
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    stream
        .write_all(request.as_bytes())
        .await
        .expect("it reads");
    let mut head = [0; 12];
    in_time(stream.read_exact(&mut head))
        .await
        .expect("it answers");
    let status = std::str::from_utf8(&head[9..]).expect("digits");
    status.parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_common_name_that_reads_like_a_spiffe_id_has_no_rights() {
    let certificates = Certificates::default();
    let operator = "spiffe://example.org/ns/ops/sa/oncall";
    certificates.issue(&certificates.authority, "oncall", operator);
    let liar = Subject {
        common_name: operator.to_owned(),
        ..Subject::default()
    };
    certificates.write(&certificates.authority, "liar", &liar);
    let text = r#"
rules:
  - {identities: ["spiffe://example.org/ns/ops/sa/oncall"], prefixes: [""], may: [read, break, admin]}
  - {identities: ["spiffe://example.org/*"], prefixes: ["shop/"], may: [read]}
"#;
    let cluster = TestCluster::of(3)
        .tls(certificates)
        .rules(text)
        .start_ready()
        .await;
    for path in ["/v1/cluster", "/v1/locks/shop%2F1?consistency=cached"] {
        assert_eq!(status_of(&cluster, "oncall", path).await, 200, "{path}");
        assert_eq!(status_of(&cluster, "liar", path).await, 403, "{path}");
    }
}
