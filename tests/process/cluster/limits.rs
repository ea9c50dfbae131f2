//! Nodes without peers, file descriptors or a working disk, and with clients that misbehave.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use sidelock::sidecar::service::{ClaimAnswer, Sidecar, TraceContext};
use sidelock::table::id::ClaimId;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::ports::{free_port, until_free};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;
use sidelock_testkit::environment::clean_command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::processor::until_idle;
use crate::rolling::exclusive_claim;

/// How long a test waits for anything.
const WAIT_MAX: Duration = Duration::from_secs(45);
/// With this limit, some hundred connections are too many.
const FEW_FILES: &[&str] = &["sh", "-c", "ulimit -n 256; exec \"$@\"", "sh"];
const MANY: usize = 300;

/// Accepts connections but never answers. Keeps them open or closes them at once. Returns after the first call.
async fn play_a_peer(at: &str, keeps: bool) -> tokio::task::JoinHandle<()> {
    until_free(at.parse().expect("IP:PORT")).await;
    let listener = TcpListener::bind(at).await.expect("nobody listens there");
    let (calls, mut was_called) = tokio::sync::watch::channel(());
    let peer = tokio::spawn(async move {
        let mut kept = Vec::new();
        loop {
            let (socket, _) = listener.accept().await.expect("a caller");
            calls.send_replace(());
            if keeps {
                kept.push(socket);
            } else {
                socket.set_zero_linger().expect("an open socket");
            }
        }
    });
    let called = timeout(WAIT_MAX, was_called.changed()).await;
    called.expect("a call in time").expect("the peer runs");
    peer
}

async fn connect(address: &str) -> TcpStream {
    let connected = timeout(WAIT_MAX, TcpStream::connect(address)).await;
    connected.expect("in time").expect("it listens")
}

#[tokio::test]
async fn nodes_are_idle_while_others_are_gone() {
    let mut cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    let others: Vec<u16> = (1..=3).filter(|node_id| *node_id != leader).collect();
    let idle = async |cluster: &TestCluster, what: &str, node_id: u16| {
        until_idle(what, cluster.pid(node_id), &cluster.log(node_id)).await;
    };
    cluster.kill(others[0]);
    cluster.until_reachable(leader, others[0], false).await;
    idle(&cluster, "the leader without a node", leader).await;
    for keeps in [true, false] {
        let peer = play_a_peer(&cluster.grpc(others[0]), keeps).await;
        idle(&cluster, "the leader and a broken node", leader).await;
        peer.abort();
        // The port is free when the task has ended.
        peer.await.expect_err("aborted");
    }
    cluster.kill(leader);
    cluster.until_reachable(others[1], leader, false).await;
    idle(&cluster, "a node without any other", others[1]).await;
}

#[tokio::test]
async fn a_sidecar_is_idle_while_all_nodes_are_gone() {
    let folder = tempfile::tempdir().expect("a folder");
    let log = folder.path().join("log");
    let address = format!("127.0.0.1:{}", free_port());
    let mut sidecar = clean_command(env!("CARGO_BIN_EXE_sidelock"))
        .args(["sidecar", "--http", "127.0.0.1:0", "--core", &address])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).expect("a log"))
        .spawn()
        .expect("it starts");
    until_idle("a sidecar alone", sidecar.id(), &log).await;
    for keeps in [true, false] {
        let peer = play_a_peer(&address, keeps).await;
        until_idle("a sidecar and a broken node", sidecar.id(), &log).await;
        peer.abort();
        peer.await.expect_err("aborted");
    }
    sidecar.kill().expect("the process is ours");
    sidecar.wait().expect("the process is ours");
}

/// Connecting to a port needs no certificate.
#[tokio::test]
async fn silent_connections_leave_a_node_its_descriptors_and_its_callers() {
    let cluster = TestCluster::of(1).started_by(FEW_FILES).start().await;
    let mut silent = Vec::new();
    for _ in 0..MANY {
        silent.push(connect(&cluster.grpc(1)).await);
        silent.push(connect(&cluster.http(1)).await);
    }
    let files = std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(1))).expect("it lives");
    assert!(files.count() < 192, "a quarter is left to the storage");

    let driver = cluster.sidecar("newcomer");
    let id = ClaimId::parse("newcomer").expect("an id");
    let answer = in_time(driver.claim(id, exclusive_claim("lock"), TraceContext::default())).await;
    assert!(matches!(answer, Ok(ClaimAnswer::Granted(_))), "{answer:?}");
    assert_eq!(
        cluster.get(1, "/livez").await.map(|answer| answer.0),
        Some(200)
    );

    // Silent connections are closed after some time.
    for socket in silent.iter_mut().rev().take(2) {
        let ended = timeout(WAIT_MAX, socket.read_to_end(&mut Vec::new())).await;
        // It may end with a reset.
        drop(ended.expect("in time"));
    }
    in_time(driver.shutdown()).await;
}

/// Sends one request over a new connection, as the kubelet does.
async fn probe(address: &str, path: &str) -> String {
    let mut socket = connect(address).await;
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    socket
        .write_all(request.as_bytes())
        .await
        .expect("it reads");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.expect("an answer");
    answer
}

#[tokio::test]
async fn clients_that_never_read_do_not_block_others() {
    let cluster = TestCluster::of(1).started_by(FEW_FILES).start().await;
    let address: SocketAddr = cluster.http(1).parse().expect("an address");
    // More responses than the buffers of the socket can take.
    let scrapes = "GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(500);
    let mut mute = Vec::new();
    for _ in 0..40 {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(2_048).expect("a new socket");
        let mut socket = socket.connect(address).await.expect("it listens");
        // The node may close the connection meanwhile.
        socket.write_all(scrapes.as_bytes()).await.ok();
        mute.push(socket);
        for path in ["/livez", "/readyz"] {
            let answer = timeout(WAIT_MAX, probe(&cluster.http(1), path)).await;
            assert!(
                answer.expect("in time").starts_with("HTTP/1.1 200"),
                "{path}"
            );
        }
    }
    // The end of a connection waits behind the unread responses, so only a write shows it.
    let is_reset = |socket: &TcpStream| {
        socket
            .try_write(b"\r\n")
            .is_err_and(|error| error.kind() != ErrorKind::WouldBlock)
    };
    let is_closed = async || mute.iter().any(is_reset).then_some(());
    cluster.until("the end of a mute client", is_closed).await;
}

#[tokio::test]
async fn a_failed_disk_is_seen_before_the_process_ends() {
    // Files cannot grow beyond 256 KiB.
    let small = "trap '' XFSZ; ulimit -f 512; exec \"$@\"";
    let mut cluster = TestCluster::of(1)
        .started_by(&["sh", "-c", small, "sh"])
        .start()
        .await;
    // The limit is in entries and not in time, because each one waits for a disk that may be busy.
    for _ in 0..10_000 {
        // Concurrent requests share a sync.
        let commits = futures::future::join_all((0..20).map(|_| cluster.commits(1))).await;
        if commits.contains(&false) && cluster.has_failed_disk(1).await {
            break;
        }
    }
    assert!(cluster.has_failed_disk(1).await);
    let (status, problem) = cluster.get(1, "/readyz").await.expect("it answers");
    assert_eq!(status, 503);
    assert!(
        problem["detail"]
            .as_str()
            .is_some_and(|it| it.contains("disk")),
        "{problem}"
    );
    cluster
        .until("the end of its gRPC", async || {
            TcpStream::connect(cluster.grpc(1)).await.err()
        })
        .await;
    let read = cluster.get(1, "/v1/locks/probe?consistency=linearizable");
    assert_eq!(read.await.map(|answer| answer.0), Some(503));
    cluster
        .until("a scrape that shows no leader", async || {
            let metrics = cluster.metrics(1).await?;
            metrics.contains("\nsidelock_raft_serving 0").then_some(())
        })
        .await;
    assert!(!cluster.stop(1).await, "it does not say that all was well");
}

#[tokio::test]
async fn the_usage_command_shows_the_quota_of_the_leader() {
    let cluster = TestCluster::of(1).flags(&["--table-quota", "48Mi"]).spawn();
    let url = cluster.url(cluster.leader().await, "");
    let usage = || {
        let mut command = clean_command(env!("CARGO_BIN_EXE_sidelock"));
        let output = command
            .args(["cluster", "usage", "--core-url", &url])
            .output_in_time();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let shown = async {
        while !usage().contains(" of 48 MiB") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(30), shown).await;
    assert!(waited.is_ok(), "{}", usage());
}

#[tokio::test]
async fn a_full_cluster_of_a_fleet_refuses_only_its_own_locks() {
    let (main, mut eu) = super::operator::fleet().await;
    assert!(eu.stop(1).await);
    eu.start(1, &["--peers", &eu.peers(), "--table-quota", "1Mi"]);
    let has_quota =
        async || (eu.status(1).await?["table_usage"]["quota_bytes"] == 1 << 20).then_some(());
    eu.until("the quota", has_quota).await;
    let pod = main.pod().start().await;
    let claim = async |id: &str, lock: &str| {
        let body =
            serde_json::json!({ "lock": lock, "ttl_ms": 3_600_000, "value": "v".repeat(4_000) });
        pod.put(id, body).await
    };
    let mut count = 0;
    while claim(&format!("c{count}"), &format!("{{eu}}/{count}"))
        .await
        .status
        == 201
    {
        count += 1;
        assert!(count < 300, "the quota has no effect");
    }
    assert_eq!(claim("more", "{eu}/more").await.body["code"], "table-full");
    assert_eq!(claim("elsewhere", "{us}/a").await.status, 201);
    pod.release("c0").await;
}

#[tokio::test]
async fn a_wait_whose_grant_the_history_has_dropped_does_not_count_for_ever() {
    let cluster = TestCluster::of(1)
        .flags(&["--history-records", "1"])
        .start()
        .await;
    let pod = cluster.pod().flags(&["--no-delegations"]).start().await;
    pod.take("other", "other").await;
    pod.take("writer", "report").await;
    let until = async |path: &str, is_reached: &dyn Fn(&Value) -> bool| {
        let look = async || is_reached(&cluster.get(1, path).await?.1["items"]).then_some(());
        cluster.until(path, look).await;
    };
    let until_waiters = async |count: u64| {
        until("/v1/contention", &|items| items[0]["waiters"] == count).await;
    };
    until("/v1/history", &|items| {
        items[0].is_object() && items[1].is_null()
    })
    .await;
    let read = |id| {
        pod.put(
            id,
            json!({ "lock": "report", "mode": "shared", "wait_ms": 45_000 }),
        )
    };
    // Each reader joins in an entry of its own, but one entry grants both.
    let second = async {
        until_waiters(1).await;
        read("second").await
    };
    let release = async {
        until_waiters(2).await;
        pod.release("writer").await;
    };
    let (first, second, ()) = tokio::join!(read("first"), second, release);
    assert_eq!((first.status, second.status), (201, 201));
    until_waiters(0).await;
}
