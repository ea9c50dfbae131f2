//! One app of a pod has as many long polls as the sidecar accepts. Another one keeps its locks.

use reqwest::Method;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use sidelock::sidecar::reads::pending::READS_MAX;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_call_time;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UnixStream};

const DURABLE_ID: &str = "durable-0123456789abcdef";

async fn start_pod(cluster: &TestCluster) -> (Pod, String) {
    let redis = format!("127.0.0.1:{}", free_port());
    let pod = cluster.pod().flags(&["--redis", &redis]).start().await;
    (pod, redis)
}

/// The first line of the reply.
async fn redis(address: &str, command: &str) -> String {
    let mut socket = BufReader::new(TcpStream::connect(address).await.expect("it listens"));
    let words = command.split(' ');
    let words: Vec<String> = words
        .map(|it| format!("${}\r\n{it}\r\n", it.len()))
        .collect();
    let request = format!("*{}\r\n{}", words.len(), words.concat());
    let written = socket.write_all(request.as_bytes()).await;
    written.expect("it reads");
    let mut reply = String::new();
    in_call_time(socket.read_line(&mut reply))
        .await
        .expect("a reply");
    reply.trim_end().to_owned()
}

/// Opens long polls until the sidecar refuses reads.
async fn fill_with_polls(pod: &Pod) -> Vec<UnixStream> {
    // On a busy machine, opening all polls takes minutes. A poll that has ended would only occupy a connection.
    let poll = "GET /v1/locks/watched?wait_revision=1000000&wait_ms=3600000 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut polls = Vec::new();
    // The reads that look for the refusal can take the place of a poll.
    let is_full = async || {
        // A sidecar that is still reading the polls may not answer in time.
        let answer = pod.try_send(Method::GET, "/v1/locks/watched", None).await;
        answer.is_some_and(|it| it.status == 429)
    };
    while polls.len() < READS_MAX || !is_full().await {
        let connect = async || UnixStream::connect(pod.socket()).await.ok();
        let mut socket = pod.until("room in the backlog", connect).await;
        socket.write_all(poll.as_bytes()).await.expect("it reads");
        polls.push(socket);
        assert!(polls.len() < 2 * READS_MAX, "no read was refused");
    }
    polls
}

#[tokio::test]
async fn long_polls_keep_no_holder_from_renewing_and_releasing() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).unwrap();
    let cluster = TestCluster::of(3).start().await;
    let (pod, here) = start_pod(&cluster).await;
    let (_other, elsewhere) = start_pod(&cluster).await;
    // The first sidecar must read this key before it can extend it.
    assert_eq!(redis(&elsewhere, "SET far v NX PX 120000").await, "+OK");

    for (id, durable) in [("session", false), (DURABLE_ID, true)] {
        let body = json!({ "lock": id, "ttl_ms": 120_000, "durable": durable });
        let granted = pod.put(id, body).await;
        assert_eq!(granted.status, 201, "{granted:?}");
    }

    // Depending on the limit of open files, the sidecar runs out of reads or of connections first.
    let _polls = fill_with_polls(&pod).await;
    for id in ["session", DURABLE_ID] {
        let path = format!("/v1/claims/{id}/renew");
        let renewed = pod.send(Method::POST, &path, Some(json!({}))).await;
        assert_eq!(renewed.status, 200, "{renewed:?}");
        pod.release(id).await;
    }
    assert_eq!(redis(&here, "SET near v NX PX 120000").await, "+OK");
    for key in ["near", "far"] {
        assert_eq!(redis(&here, &format!("PEXPIRE {key} 120000")).await, ":1");
        assert_eq!(redis(&here, &format!("DELIFEQ {key} v")).await, ":1");
    }
    assert_eq!(pod.get("/v1/locks/watched").await.status, 429);
}
