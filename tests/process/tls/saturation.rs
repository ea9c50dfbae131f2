//! A node whose processors are saturated is slow, but causes no election and ends no healthy session.
//!
//! The nodes run in this process. They share one thread as their edge, which the tests saturate on a machine of any speed.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use sidelock::core::raft::status::LogProgress;
use sidelock::core::raft_types::CommandBatch;
use sidelock::platform::clock::{BootClock, Clock, Instant, SharedClock};
use sidelock::platform::file_descriptors;
use sidelock::platform::runtime_thread::RuntimeThread;
use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock::sidecar::runtime::driver;
use sidelock::sidecar::service::{ClaimState, ClusterScope, Sidecar};
use sidelock::table::command::Command;
use sidelock::timers::grace_period::OVERLOAD_THRESHOLD;
use sidelock::tls::connector::Connector;
use sidelock::tls::node_mark::NODE_WINDOW_BYTES;
use sidelock::tls::pem;
use sidelock::wire::v1;
use sidelock::wire::v1::cluster_client::ClusterClient;
use sidelock::wire::v1::membership_client::MembershipClient;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::claims::{claim_granted, exclusive, id};
use sidelock_testkit::cluster::proxy::Proxy;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{in_time, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

/// Longer than the time after which followers start an election, and than a sidecar's ping interval and a second.
const FAULT_DURATION: Duration = Duration::from_millis(2_600);

/// A node reads its clock for each entry while it holds the table's lock. So a slow reading is a long command.
#[derive(Default)]
struct SlowCommandClock {
    is_next_command_long: AtomicBool,
}

impl Clock for SlowCommandClock {
    fn now(&self) -> Instant {
        let applies = std::thread::current().name() == Some("sidelock-apply");
        if applies && self.is_next_command_long.swap(false, Ordering::Relaxed) {
            std::thread::sleep(FAULT_DURATION);
        }
        BootClock.now()
    }
}

struct Nodes {
    cluster: TestCluster,
    clocks: [Arc<SlowCommandClock>; 3],
    edge: RuntimeThread,
}

impl Nodes {
    async fn start(has_tls: bool) -> Self {
        let edge = RuntimeThread::start("edge").expect("a thread");
        let clocks: [Arc<SlowCommandClock>; 3] = Default::default();
        let mut builder = TestCluster::of(3)
            .edge(edge.handle().clone())
            .clocks(clocks.clone().map(|clock| clock as SharedClock).into());
        if has_tls {
            let certificates = Certificates::default();
            certificates.issue(&certificates.authority, "pod", "pod");
            builder = builder.tls(certificates);
        }
        Self {
            cluster: builder.start_in_process().await,
            clocks,
            edge,
        }
    }

    /// The value of a series, with its labels.
    async fn metric(&self, node: u16, series: &str) -> f64 {
        until(series, async || self.cluster.metric(node, series).await).await
    }

    /// The leader and its term.
    async fn leader(&self) -> (u16, f64) {
        let leader = self.cluster.leader().await;
        (leader, self.metric(leader, "sidelock_raft_term").await)
    }

    /// How many samples of the edge delay were longer than the threshold of an overload.
    async fn long_delays(&self, node: u16) -> f64 {
        let limit = OVERLOAD_THRESHOLD.as_secs_f64();
        let short = format!("sidelock_edge_delay_seconds_bucket{{le=\"{limit}\"}}");
        let all = self.metric(node, "sidelock_edge_delay_seconds_count").await;
        all - self.metric(node, &short).await
    }

    /// A sidecar that holds a lock, with a proxy to each node.
    async fn holder(&self, lock: &str, session_ttl: Duration) -> (Arc<FleetSidecar>, Vec<Proxy>) {
        let mut proxies = Vec::new();
        for node in 1..=3 {
            proxies.push(self.cluster.proxy(node).await);
        }
        let addresses = proxies.iter().map(|proxy| proxy.address.to_string());
        let mut config = driver::Config::new(addresses.collect(), lock.to_owned());
        config.tls = self.cluster.credentials("pod");
        config.lock_manager.session_ttl = session_ttl;
        let sidecar =
            FleetSidecar::start(config, Arc::new(BootClock), None).expect("needs no directory");
        let has_session = || sidecar.mode_view().sessions.first()?.session_id;
        until("a session", async || has_session()).await;
        let mut request = exclusive(lock);
        request.ttl = Duration::from_secs(600);
        claim_granted(&sidecar, lock, request).await;
        (sidecar, proxies)
    }

    /// Nothing runs on the edge until the result is dropped.
    async fn block_edge(&self) -> mpsc::SyncSender<()> {
        let (release, released) = mpsc::sync_channel(0);
        let (report, blocked) = oneshot::channel();
        self.edge.handle().spawn(async move {
            report.send(()).ok();
            released.recv().ok();
        });
        in_time(blocked).await.expect("the edge runs");
        release
    }

    /// A new connection with the mark of a node.
    fn marked_channel(&self, node: u16, credentials: &str) -> Channel {
        let address = format!("http://{}", self.cluster.place(node).grpc);
        let connector = Connector::new(self.cluster.credentials(credentials)).with_node_mark();
        let endpoint = Endpoint::from_shared(address).expect("an address");
        let endpoint = endpoint.initial_stream_window_size(NODE_WINDOW_BYTES);
        endpoint.connect_with_connector_lazy(connector)
    }

    async fn until_answers_new_node(&self, node: u16) {
        until("an answer to a node", async || {
            let mut client = MembershipClient::new(self.marked_channel(node, "core"));
            client.identify(v1::IdentifyRequest {}).await.ok()
        })
        .await;
    }
}

async fn assert_holds(sidecar: &FleetSidecar, claim: &str) {
    let view = in_time(sidecar.claim_view(&id(claim), None, Duration::ZERO)).await;
    assert_eq!(view.expect("a known claim").state, ClaimState::Granted);
}

/// Starts handshakes without a pause. Each costs the node a key exchange and a signature, and the client next to nothing.
fn flood_with_handshakes(address: SocketAddr, clients: usize) -> JoinSet<()> {
    let config = ClientConfig::builder_with_provider(pem::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("TLS 1.3")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let mut hello = Vec::new();
    let client = ClientConnection::new(Arc::new(config), address.ip().into());
    client
        .expect("a client")
        .write_tls(&mut hello)
        .expect("a hello");
    let start_handshake = async move |hello: &[u8]| -> io::Result<u8> {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(hello).await?;
        socket.read_u8().await
    };
    let client = |hello: Vec<u8>| async move {
        loop {
            start_handshake(&hello).await.ok();
        }
    };
    (0..clients).map(|_| client(hello.clone())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_handshakes_ends_only_dead_sessions_and_causes_no_election() {
    const DEAD_TTL: Duration = Duration::from_secs(3);
    file_descriptors::raise_limit().unwrap();
    let nodes = Nodes::start(true).await;
    let (healthy, _proxies) = nodes.holder("healthy", Duration::from_secs(10)).await;
    let (leader, term) = nodes.leader().await;
    // A bare stream, because a sidecar would find another way to the cluster.
    let address = format!("http://{}", nodes.cluster.place(leader).grpc);
    let channel = Endpoint::from_shared(address).unwrap();
    let channel =
        channel.connect_with_connector_lazy(Connector::new(nodes.cluster.credentials("pod")));
    let (frames, outgoing) = tokio::sync::mpsc::channel(1);
    let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
    let dead = in_time(ClusterClient::new(channel).session(outgoing)).await;
    let mut dead = dead.unwrap().into_inner();

    // Other work takes most of the edge, in steps that are too short for a stall.
    let other_work = nodes.edge.handle().spawn(async {
        loop {
            std::thread::sleep(Duration::from_millis(50));
            tokio::task::yield_now().await;
        }
    });
    let flood = flood_with_handshakes(nodes.cluster.place(leader).grpc, 500);
    let is_overloaded = async || (nodes.long_delays(leader).await > 0.0).then_some(());
    until("an overload", is_overloaded).await;
    nodes.until_answers_new_node(leader).await;

    let open = v1::OpenSession {
        key: vec![7; 16],
        ttl_ms: u32::try_from(DEAD_TTL.as_millis()).unwrap(),
        generation: 1,
        ..v1::OpenSession::default()
    };
    let frame = v1::SidecarFrame {
        open: Some(open),
        ..v1::SidecarFrame::default()
    };
    let opened = BootClock.now();
    frames.send(frame).await.unwrap();
    while in_time(dead.message())
        .await
        .unwrap()
        .unwrap()
        .attached
        .is_none()
    {}
    let expired = async || {
        nodes
            .metric(leader, "sidelock_sessions_expired_total")
            .await
    };
    until("an expiry", async || (expired().await > 0.0).then_some(())).await;
    let lived = BootClock.now().since(opened);
    assert!(lived > 2 * DEAD_TTL, "no grace period: {lived:?}");

    other_work.abort();
    drop(flood);
    assert_eq!(nodes.leader().await, (leader, term));
    assert_eq!(expired().await, 1.0);
    assert_holds(&healthy, "healthy").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_edge_causes_no_election_and_ends_no_claim() {
    for has_tls in [true, false] {
        let nodes = Nodes::start(has_tls).await;
        let (sidecar, _proxies) = nodes.holder("held", Duration::from_secs(10)).await;
        let (leader, term) = nodes.leader().await;

        let blocked = nodes.block_edge().await;
        let duration = tokio::time::sleep(FAULT_DURATION);
        tokio::join!(duration, nodes.until_answers_new_node(leader));
        drop(blocked);

        let was_seen = async || (nodes.long_delays(leader).await > 0.0).then_some(());
        until("a long delay", was_seen).await;
        assert_eq!(nodes.leader().await, (leader, term), "TLS: {has_tls}");
        assert_holds(&sidecar, "held").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_command_causes_no_election() {
    let nodes = Nodes::start(true).await;
    let (sidecar, _proxies) = nodes.holder("held", Duration::from_secs(10)).await;
    let (leader, term) = nodes.leader().await;
    for clock in &nodes.clocks {
        clock.is_next_command_long.store(true, Ordering::Relaxed);
    }
    let large = vec![Command::ServeQueues; 100];
    in_time(nodes.cluster.group(leader).propose(large))
        .await
        .unwrap();
    let has_stalled = |it: &Arc<SlowCommandClock>| !it.is_next_command_long.load(Ordering::Relaxed);
    until("a long command at each node", async || {
        nodes.clocks.iter().all(has_stalled).then_some(())
    })
    .await;
    assert_eq!(nodes.leader().await, (leader, term));
    assert_holds(&sidecar, "held").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_does_not_wait_for_a_reader_of_the_table_even_with_a_short_entry() {
    let nodes = Nodes::start(false).await;
    let (leader, _) = nodes.leader().await;
    let group = nodes.cluster.group(leader);
    in_time(group.propose(Vec::new())).await.unwrap();
    let (table, (report, reading)) = (group.applied_table().clone(), oneshot::channel());
    let (release, released) = mpsc::sync_channel::<()>(0);
    std::thread::spawn(move || table.read(|_, _| (report.send(()), released.recv())));
    in_time(reading).await.unwrap();
    for _ in 0..3 {
        let last = LogProgress::of(&group).last_index;
        let (raft, short) = (group.raft().clone(), CommandBatch::new(Vec::new()));
        tokio::spawn(async move { raft.client_write(short).await });
        let is_committed = async || (LogProgress::of(&group).committed > last).then_some(());
        until("a commit", is_committed).await;
    }
    assert!(LogProgress::of(&group).apply_lag() >= 3);
    drop(release);
    in_time(group.propose(Vec::new())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_mark_of_a_node_gives_a_sidecar_neither_rights_nor_the_thread_of_raft() {
    let nodes = Nodes::start(true).await;
    nodes.leader().await;
    let channel = nodes.marked_channel(1, "pod");
    let mut client = MembershipClient::new(channel.clone());
    let refused = in_time(client.identify(v1::IdentifyRequest {}))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    // Only the edge has this service.
    let client = ClusterClient::new(channel);
    until("a stream", async || {
        client.clone().session(tokio_stream::pending()).await.ok()
    })
    .await;
    let mut client = ClusterClient::new(nodes.marked_channel(1, "core"));
    let refused = in_time(client.session(tokio_stream::pending()))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented);
    assert!(nodes.metric(1, "sidelock_raft_connections_total").await > 0.0);
}
