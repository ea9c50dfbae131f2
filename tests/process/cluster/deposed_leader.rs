//! A leader is replaced while the last replies of its followers are on their way. They reach it after a read has begun, and
//! must not confirm that read.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock::core::node::Config;
use sidelock::core::timings::RaftTimings;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::cluster::http;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{in_time, until};
use sidelock_testkit::retries::report_retry;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::relay::{Phase, Relay};

const FIRST: &str = "first-holder-0123456789abcdef";
const SECOND: &str = "second-holder-0123456789abcdef";
/// The old leader gives up on delayed replies after this time.
const PATIENCE: Duration = Duration::from_secs(3);
/// A busy machine can take longer than that to replace the leader. Such an attempt proves nothing, and is repeated.
const ATTEMPTS: usize = 10;

/// The step of an attempt that did not happen in time.
type Missed = &'static str;

#[derive(Debug, Clone, Copy)]
enum Server {
    Node,
    Sidecar,
}

#[derive(Debug, Clone, Copy)]
enum Request {
    Verify(Server),
    Lock(Server),
    List(Server),
    DurableClaim,
    DurableRenewal,
    RedisKey,
}

/// Node 1 leads.
struct Scene {
    cluster: TestCluster,
    relays: Vec<Relay>,
    /// Reaches only nodes 2 and 3 directly.
    app: Pod,
    /// Reaches only node 1 directly.
    old_sidecar: Pod,
    redis: String,
    first_token: Value,
    /// An estimate of the time that a follower needs to store an entry.
    sync_time: Duration,
}

/// Node 1 has a long lease. The others elect only if they ignore theirs, as decision 16 has them do.
fn timings(node_id: u16) -> RaftTimings {
    let seconds = if node_id == 1 { 4 } else { 3_600 };
    RaftTimings {
        election_timeout_min: Duration::from_secs(seconds - 1),
        election_timeout_max: Duration::from_secs(seconds),
        ..RaftTimings::default()
    }
}

impl Scene {
    async fn start() -> Self {
        let mut cluster = TestCluster::of(3).prepare();
        let mut relays = Vec::new();
        for node_id in 1..=3 {
            relays.push(Relay::to(node_id, cluster.place(node_id).grpc).await);
        }
        let addresses = relays.iter().map(|relay| relay.address.to_string());
        let peers: Vec<_> = (1..).zip(addresses).collect();
        for node_id in 1..=3 {
            let config = Config {
                peers: peers.clone(),
                timings: timings(node_id),
                ..cluster.config(node_id)
            };
            cluster.start_in_process(config).await;
        }
        let (cores, redis) = (
            [1, 2, 3].map(|node_id| cluster.grpc(node_id)),
            format!("127.0.0.1:{}", free_port()),
        );
        let app = format!("{},{},{}", relays[0].address, cores[1], cores[2]);
        let app = cluster.pod().cores(&app).start().await;
        let old_sidecar = cluster
            .pod()
            .cores(&cores[0])
            .flags(&["--redis", &redis])
            .start()
            .await;
        let first = json!({"lock": "orders", "durable": true, "ttl_ms": 60_000, "wait_ms": 10_000});
        let sent_at = BootClock.now();
        let first = app.put(FIRST, first).await;
        assert_eq!(first.status, 201, "{first:?}");
        Self {
            cluster,
            relays,
            app,
            old_sidecar,
            redis,
            first_token: first.body["token"].clone(),
            sync_time: BootClock.now().since(sent_at).min(PATIENCE / 10),
        }
    }

    async fn metric(&self, node_id: u16, name: &str) -> Option<u64> {
        let text = self.cluster.metrics(node_id).await?;
        let value = text.lines().find_map(|line| line.strip_prefix(name))?;
        value.trim().parse().ok()
    }

    async fn wait_until_above(
        &self,
        node_id: u16,
        name: &'static str,
        floor: u64,
    ) -> Result<(), Missed> {
        let is_above = async || self.metric(node_id, name).await.filter(|it| *it > floor);
        let reached = timeout(PATIENCE, until(name, is_above));
        reached.await.map(drop).map_err(|_| name)
    }

    /// The body of a successful response.
    async fn call(
        &self,
        server: Server,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Option<Value> {
        match server {
            Server::Sidecar => {
                let answer = self.old_sidecar.send(method, path, body).await;
                (answer.status == 200).then_some(answer.body)
            }
            Server::Node => {
                let url = self.cluster.url(1, path);
                let request = http::client().request(method, url);
                let request = body
                    .iter()
                    .fold(request, |request, body| request.json(body));
                let answer = request.send().await.ok()?.error_for_status().ok()?;
                answer.json().await.ok()
            }
        }
    }

    /// Whether node 1 answers the request, and answers it as if the first claim still held its lock.
    async fn shows_first_holder(&self, request: Request) -> bool {
        let get = async |server, path: &str| self.call(server, Method::GET, path, None).await;
        let post = async |server, path: &str, body| {
            self.call(server, Method::POST, path, Some(body)).await
        };
        let claim = format!("/v1/claims/{FIRST}");
        match request {
            Request::Verify(server) => {
                let token = json!({ "token": self.first_token });
                let answer = post(server, "/v1/locks/orders/verify", token).await;
                answer.is_some_and(|it| it["current"] == true)
            }
            Request::Lock(server) => {
                let answer = get(server, "/v1/locks/orders?consistency=linearizable").await;
                answer.is_some_and(|it| it["token"] == self.first_token)
            }
            Request::List(server) => {
                let answer = get(server, "/v1/locks?prefix=orders&consistency=linearizable").await;
                answer.is_some_and(|it| it["items"][0]["token"] == self.first_token)
            }
            Request::DurableClaim => {
                let answer = get(Server::Sidecar, &claim).await;
                answer.is_some_and(|it| it["state"] == "granted")
            }
            Request::DurableRenewal => {
                let answer = post(Server::Sidecar, &format!("{claim}/renew"), json!({})).await;
                answer.is_some_and(|it| it["state"] == "granted")
            }
            Request::RedisKey => {
                let mut connection = TcpStream::connect(&self.redis).await.expect("connects");
                let command = b"*2\r\n$6\r\nEXISTS\r\n$5\r\nlater\r\n";
                connection.write_all(command).await.expect("is sent");
                let line = in_time(BufReader::new(connection).lines().next_line()).await;
                line.expect("a reply").as_deref() == Some(":0")
            }
        }
    }

    /// The followers store an entry, elect one of them, and give the lock to the next holder. Node 1 hears of none of it.
    /// Returns the last entry that node 1 knows as committed.
    async fn replace_leader(&mut self) -> Result<u64, Missed> {
        self.relays[1..]
            .iter()
            .for_each(|it| it.enter(Phase::Delaying));
        let committed = self.metric(1, "sidelock_raft_last_index ").await;
        let committed = committed.expect("node 1 has a log");
        let entry = json!({"lock": "other", "queue": true, "wait_ms": 10_000});
        let entry = self.app.put("other", entry);
        let stored = async {
            for follower in [2, 3] {
                self.wait_until_above(follower, "sidelock_raft_last_index ", committed)
                    .await?;
            }
            // No event shows that the followers have replied. If they have not, the attempt is repeated.
            sleep(self.sync_time + Duration::from_millis(50)).await;
            Ok::<(), Missed>(())
        };
        tokio::select! {
            _ = entry => return Err("the delay"),
            stored = stored => stored?,
        }
        self.relays[0].close().await;
        self.relays[1..]
            .iter()
            .for_each(|it| it.enter(Phase::CutOff));
        let hand_over = async {
            let path = format!("/v1/claims/{FIRST}");
            self.app.send(Method::DELETE, &path, None).await;
            let locks = json!([{"name": "orders"}, {"name": "later"}]);
            self.app
                .put(
                    SECOND,
                    json!({"locks": locks, "durable": true, "ttl_ms": 60_000}),
                )
                .await
        };
        let second = timeout(PATIENCE, hand_over)
            .await
            .map_err(|_| "the election")?;
        (second.status == 201)
            .then_some(committed)
            .ok_or("the next grant")
    }

    /// The first reply commits the entry. The leader reports that to the other follower, whose old reply then arrives.
    async fn deliver_replies(&self, committed: u64) -> Result<(), Missed> {
        // No event shows that the read has begun. If it has not, the test is only easier to pass.
        sleep(Duration::from_millis(100)).await;
        self.relays[1].enter(Phase::Delivering);
        let seen = self.wait_until_above(1, "sidelock_raft_committed_index ", committed);
        let seen = seen.await;
        self.relays[2].enter(Phase::Delivering);
        seen
    }
}

/// Whether the answer was stale. Fails unless node 1 still served when it was asked, and has taken the delayed replies.
async fn attempt(request: Request) -> Result<bool, Missed> {
    let mut scene = Scene::start().await;
    assert!(
        scene.shows_first_holder(request).await,
        "{request:?} before the fault"
    );
    let committed = scene.replace_leader().await?;
    if scene.metric(1, "sidelock_raft_serving ").await != Some(1) {
        return Err("the read within the lease");
    }
    let (is_stale, delivered) = tokio::join!(
        scene.shows_first_holder(request),
        scene.deliver_replies(committed)
    );
    match is_stale {
        true => Ok(true),
        false => delivered.map(|()| false),
    }
}

async fn assert_never_stale(requests: &[Request]) {
    let mut stale: Vec<&Request> = Vec::new();
    for request in requests {
        let mut missed = Vec::new();
        let is_stale = loop {
            match attempt(*request).await {
                Ok(is_stale) => break is_stale,
                Err(step) => {
                    report_retry(&format!("too late for {step}"));
                    missed.push(step);
                }
            }
            assert!(
                missed.len() < ATTEMPTS,
                "{request:?}: too late for {missed:?}"
            );
        };
        stale.extend(is_stale.then_some(request));
    }
    assert!(stale.is_empty(), "stale answers to {stale:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_confirms_no_read_of_its_own_api() {
    let node = Server::Node;
    assert_never_stale(&[
        Request::Verify(node),
        Request::Lock(node),
        Request::List(node),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_confirms_no_read_of_a_sidecar() {
    let sidecar = Server::Sidecar;
    assert_never_stale(&[
        Request::Verify(sidecar),
        Request::Lock(sidecar),
        Request::List(sidecar),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_confirms_no_durable_claim_and_no_redis_key() {
    assert_never_stale(&[
        Request::DurableClaim,
        Request::DurableRenewal,
        Request::RedisKey,
    ])
    .await;
}

/// The statuses of two durable waiters, and whether a long poll at their sidecar has seen a change. They all began at node 1.
async fn wait_across_a_change_of_the_leader() -> Result<([u16; 2], bool), Missed> {
    let mut scene = Scene::start().await;
    let cores = [1, 2, 3].map(|node_id| scene.cluster.grpc(node_id));
    let pod = scene.cluster.pod().cores(&cores.join(",")).start().await;
    let job = json!({"lock": "job", "durable": true, "ttl_ms": 60_000, "wait_ms": 25_000});
    assert_eq!(pod.put("holder", job.clone()).await.status, 201);
    let wait = async |id| {
        let status = pod.put(id, job.clone()).await.status;
        pod.send(Method::DELETE, &format!("/v1/claims/{id}"), None)
            .await;
        status
    };
    let (statuses, poll) = tokio::join!(async { tokio::join!(wait("one"), wait("two")) }, async {
        let revision = until("two waiters", async || {
            let lock = pod.get("/v1/locks/job").await.body;
            (lock["queue_length"] == 2).then(|| lock["revision"].clone())
        })
        .await;
        let path = format!("/v1/locks/job?wait_revision={revision}&wait_ms=25000");
        let (poll, replaced) = tokio::join!(pod.get(&path), async {
            let replaced = scene.replace_leader().await;
            let release = scene.app.send(Method::DELETE, "/v1/claims/holder", None);
            let release = release.await.status;
            replaced.and((release == 204).then_some(()).ok_or("the release"))
        });
        replaced.map(|()| poll.status == 200 && poll.body["revision"] != revision)
    });
    Ok((statuses.into(), poll?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_and_long_polls_leave_a_deposed_leader() {
    let mut missed = Vec::new();
    let outcome = loop {
        match wait_across_a_change_of_the_leader().await {
            Ok(outcome) => break outcome,
            Err(step) => {
                report_retry(&format!("too late for {step}"));
                missed.push(step);
            }
        }
        assert!(missed.len() < ATTEMPTS, "too late for {missed:?}");
    };
    assert_eq!(outcome, ([201, 201], true));
}
