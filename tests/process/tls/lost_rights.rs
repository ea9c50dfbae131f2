//! A sidecar loses its rule, or its credential ends: holders go on, and new grants stop.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock::tls::certificate_authority::Subject;
use sidelock::tls::connector::Connector;
use sidelock::wire::v1;
use sidelock::wire::v1::cluster_client::ClusterClient;
use sidelock_testkit::cluster::certificates::{Certificates, replace};
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::token_signer::{ISSUER, POD, Signer};
use sidelock_testkit::cluster::wait::{in_call_time, until};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;
use tonic::{Code, Status, Streaming};

const HOUR_MS: u32 = 3_600_000;
/// Nodes accept a token for this long after its expiry.
const LEEWAY_S: i64 = 60;
/// A credential that expires during a test: far more than its setup needs, and less than a wait may take.
const BRIEF_S: i64 = 20;

fn rules(identities: &[&str]) -> String {
    let rule = json!({"identities": identities, "prefixes": [""], "may": ["read", "claim"]});
    json!({"rules": [rule]}).to_string()
}

fn fresh_id() -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    format!("{:032}", NUMBER.fetch_add(1, Ordering::Relaxed))
}

/// Claims a lock that nobody has used.
async fn try_new_lock(pod: &Pod) -> (u16, Value) {
    let id = fresh_id();
    pod.claim(&id, &format!("new-{id}")).await
}

async fn until_granted(pod: &Pod) {
    until("a grant", async || {
        (try_new_lock(pod).await.0 == 201).then_some(())
    })
    .await;
}

async fn until_refused(pod: &Pod, code: &str) -> Value {
    let refused = async || Some(try_new_lock(pod).await.1).filter(|it| it["code"] == code);
    until(code, refused).await
}

/// Returns the first line of the reply.
async fn redis(address: &str, words: &[&str]) -> String {
    let parts = words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len()));
    let request = format!("*{}\r\n{}", words.len(), parts.collect::<Vec<_>>().concat());
    let mut socket = TcpStream::connect(address).await.expect("a connection");
    socket.write_all(request.as_bytes()).await.expect("sent");
    let mut line = String::new();
    in_call_time(BufReader::new(socket).read_line(&mut line))
        .await
        .expect("a reply");
    line.trim_end().to_owned()
}

/// A node that accepts tokens of `signer`, and certificates.
async fn cluster(signer: &Signer) -> TestCluster {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "other", "other");
    let jwks = certificates.path("jwks.json");
    replace(&jwks, &signer.jwks);
    let jwks = jwks.display().to_string();
    let cluster = TestCluster::of(1)
        .tls(certificates)
        .rules(&rules(&[POD, "other"]));
    let cluster = cluster.flags(&["--token-jwks", &jwks, "--token-issuer", ISSUER]);
    let cluster = cluster.start_ready().await;
    let other = cluster.certificates().credentials(Some("other"));
    until("the newest table version", async || {
        let url = cluster.url(1, "/v1/cluster");
        let (_, text) = send_to_node(&other, Method::GET, &url, None).await?;
        let status: Value = serde_json::from_str(&text).ok()?;
        (status["table_version"] == sidelock_table::version::NEWEST).then_some(())
    })
    .await;
    cluster
}

/// A sidecar with holders and waiters of every kind, and one of another identity.
struct Scene {
    cluster: TestCluster,
    signer: Signer,
    token_file: PathBuf,
    pod: Pod,
    redis: String,
    other: Pod,
    /// Id and lock.
    holders: Vec<(String, &'static str)>,
    /// The same.
    waiters: Vec<(String, &'static str)>,
    foreign_id: String,
}

impl Scene {
    async fn start() -> Self {
        Self::with_token_for(3_600).await
    }

    async fn with_token_for(valid_s: i64) -> Self {
        let signer = Signer::new("first");
        let cluster = cluster(&signer).await;
        let token_file = cluster.certificates().path("token");
        replace(&token_file, &signer.token(ISSUER, "sidelock", valid_s));
        let redis = format!("127.0.0.1:{}", free_port());
        let flags = ["--redis", &redis, "--session-ttl", "60s"];
        let pod = cluster.pod().token(&token_file).flags(&flags).start().await;
        let other = cluster.pod().certificate("other").start().await;
        let mut scene = Self {
            cluster,
            signer,
            token_file,
            pod,
            redis,
            other,
            holders: Vec::new(),
            waiters: Vec::new(),
            foreign_id: fresh_id(),
        };
        scene.take_locks().await;
        scene
    }

    async fn take_locks(&mut self) {
        let foreign = json!({"lock": "foreign", "durable": true, "ttl_ms": HOUR_MS});
        assert_eq!(self.other.put(&self.foreign_id, foreign).await.status, 201);
        assert_eq!(
            redis(&self.redis, &["SET", "key", "v", "NX", "PX", "3600000"]).await,
            "+OK"
        );
        // After its third use, a lock is delegated to its sidecar.
        for lock in ["delegated", "idle"].repeat(3) {
            let id = fresh_id();
            self.pod.take(&id, lock).await;
            self.pod.release(&id).await;
        }
        for (lock, durable, queue) in [
            ("session", false, false),
            ("durable", true, false),
            ("delegated", false, false),
            ("delegated", false, true),
            ("foreign", false, true),
            ("foreign", true, true),
        ] {
            let body = json!({"lock": lock, "durable": durable, "queue": queue, "ttl_ms": HOUR_MS});
            let id = fresh_id();
            let answer = self.pod.put(&id, body).await;
            assert_eq!(answer.status, if queue { 202 } else { 201 }, "{answer:?}");
            if queue {
                &mut self.waiters
            } else {
                &mut self.holders
            }
            .push((id, lock));
        }
        let delegations = self.cluster.metric(1, "sidelock_core_delegations").await;
        assert!(delegations >= Some(1.0), "{delegations:?}");
    }

    /// `code` is that of the refusals.
    async fn assert_only_holders_go_on(&self, code: &str) {
        let pod = &self.pod;
        until_refused(pod, code).await;
        for (id, lock) in &self.waiters {
            let has_ended = async || {
                let claim = pod.get(&format!("/v1/claims/{id}")).await;
                assert_ne!(claim.body["state"], "granted", "{lock}");
                (claim.body["state"] != "queued").then_some(())
            };
            until(&format!("the end of a wait for {lock}"), has_ended).await;
        }
        let delegations = async || self.cluster.metric(1, "sidelock_core_delegations").await;
        until("no delegation", async || {
            delegations().await.filter(|it| *it < 1.0)
        })
        .await;
        for (lock, durable) in [("idle", false), ("free", true)] {
            let answer = pod
                .put(&fresh_id(), json!({"lock": lock, "durable": durable}))
                .await;
            assert_eq!(answer.body["code"], code, "{answer:?}");
            assert_eq!(answer.body["outcome"], Value::Null, "{answer:?}");
        }
        for words in [
            ["SET", "free", "v", "PX", "1000"],
            ["SET", "key", "another", "IFEQ", "v"],
        ] {
            let reply = redis(&self.redis, &words).await;
            assert!(reply.starts_with("-NO"), "{words:?}: {reply}");
        }
        let foreign = format!("/v1/claims/{}", self.foreign_id);
        assert_eq!(
            pod.send(Method::DELETE, &foreign, None).await.body["code"],
            code
        );

        for (id, lock) in &self.holders {
            let path = format!("/v1/claims/{id}/renew");
            let renewed = pod.send(Method::POST, &path, Some(json!({}))).await;
            assert_eq!(renewed.status, 200, "{lock}: {renewed:?}");
            let tried = self.other.put(&fresh_id(), json!({"lock": lock})).await;
            assert_eq!(tried.status, 409, "{lock}: {tried:?}");
            pod.release(id).await;
            self.other.take(&fresh_id(), lock).await;
        }
        assert_eq!(
            redis(&self.redis, &["PEXPIRE", "key", "3600000"]).await,
            ":1"
        );
        assert_eq!(redis(&self.redis, &["DEL", "key"]).await, ":1");
        self.other.take(&fresh_id(), "key").await;
        // No waiter is left that would get the lock first.
        self.other.release(&self.foreign_id).await;
        self.other.take(&fresh_id(), "foreign").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_its_rule_a_sidecar_keeps_its_locks_and_gets_no_others() {
    let scene = Scene::start().await;
    replace(&scene.cluster.rules_file(), &rules(&["other"]));
    scene.assert_only_holders_go_on("forbidden").await;
    replace(&scene.cluster.rules_file(), &rules(&[POD]));
    until_granted(&scene.pod).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_enforces_a_rule_that_was_withdrawn_before() {
    let mut scene = Scene::start().await;
    scene.cluster.kill(1);
    replace(&scene.cluster.rules_file(), &rules(&["other"]));
    scene.cluster.start_member(1, &[]);
    until_granted(&scene.other).await;
    scene.assert_only_holders_go_on("forbidden").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_an_expired_token_a_sidecar_keeps_its_locks_also_over_a_restart_of_the_node() {
    let mut scene = Scene::with_token_for(BRIEF_S - LEEWAY_S).await;
    scene.cluster.until_logged(1, "token has expired").await;
    let problem = until_refused(&scene.pod, "credentials-refused").await;
    assert!(
        problem["detail"].to_string().contains("token has expired"),
        "{problem}"
    );
    scene.cluster.kill(1);
    scene.cluster.start_member(1, &[]);
    until_granted(&scene.other).await;
    let attached =
        async || (scene.cluster.count_log_lines(1, "sidecar attached") >= 4).then_some(());
    until("the streams of both sidecars", attached).await;
    scene.assert_only_holders_go_on("credentials-refused").await;

    // The same token opens no other session.
    let newcomer = scene
        .cluster
        .pod()
        .token(&scene.token_file)
        .start_live()
        .await;
    until_refused(&newcomer, "credentials-refused").await;
    assert_eq!(newcomer.session().await, None);
    replace(
        &scene.token_file,
        &scene.signer.token(ISSUER, "sidelock", 3_600),
    );
    until_granted(&scene.pod).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_a_withdrawn_key_a_sidecar_keeps_its_locks_and_a_new_token_needs_no_new_stream() {
    let scene = Scene::start().await;
    let next = Signer::new("next");
    replace(&scene.cluster.certificates().path("jwks.json"), &next.jwks);
    scene.cluster.until_logged(1, "has withdrawn the key").await;
    scene.assert_only_holders_go_on("credentials-refused").await;
    replace(&scene.token_file, &next.token(ISSUER, "sidelock", 3_600));
    until_granted(&scene.pod).await;
    assert_eq!(scene.cluster.count_log_lines(1, "sidecar stream closed"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_that_is_renewed_in_time_causes_no_pause() {
    let signer = Signer::new("first");
    let cluster = cluster(&signer).await;
    let brief = signer.token(ISSUER, "sidelock", BRIEF_S - LEEWAY_S);
    let mut pods = Vec::new();
    for name in ["renewed", "forgotten"] {
        let file = cluster.certificates().path(name);
        replace(&file, &brief);
        pods.push(
            cluster
                .pod()
                .token(&file)
                .flags(&["--identity", name])
                .start()
                .await,
        );
    }
    let file = cluster.certificates().path("renewed");
    replace(&file, &signer.token(ISSUER, "sidelock", 3_600));
    until("the expiry of the first token", async || {
        let has_expired = try_new_lock(&pods[1]).await.1["code"] == "credentials-refused";
        assert_eq!(try_new_lock(&pods[0]).await.0, 201);
        has_expired.then_some(())
    })
    .await;
    cluster.until_logged(1, "sidecar gets no new locks").await;
    assert_eq!(cluster.count_log_lines(1, "sidecar gets no new locks"), 1);
    assert_eq!(cluster.count_log_lines(1, "sidecar attached"), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_certificate_gets_no_new_lock_until_it_is_renewed() {
    let cluster = cluster(&Signer::new("unused")).await;
    let certificates = cluster.certificates();
    let subject = Subject {
        common_name: "other".to_owned(),
        ..Subject::default()
    };
    let issued = certificates
        .authority
        .issue_for(&subject, Duration::from_secs(BRIEF_S.unsigned_abs()));
    let issued = issued.expect("a certificate");
    replace(&certificates.path("brief.pem"), &issued.pem);
    replace(&certificates.path("brief-key.pem"), &issued.key_pem);
    let pod = cluster.pod().certificate("brief").start().await;
    assert_eq!(
        pod.put("held", json!({"lock": "a", "ttl_ms": HOUR_MS}))
            .await
            .status,
        201
    );
    cluster.until_logged(1, "certificate has expired").await;
    until_refused(&pod, "credentials-refused").await;
    certificates.write(&certificates.authority, "brief", &subject);
    until_granted(&pod).await;
    let renewed = pod.send(Method::POST, "/v1/claims/held/renew", Some(json!({})));
    assert_eq!(renewed.await.status, 200);
}

/// Opens a session as a sidecar before 0.4.0 does, which names no session in its headers and sends no updates.
async fn open_as_old_sidecar(
    cluster: &TestCluster,
    token: &str,
    key: u8,
) -> Result<(u64, Streaming<v1::CoreFrame>), Status> {
    let connector = Connector::new(Some(cluster.certificates().credentials(None)));
    let endpoint =
        Endpoint::from_shared(format!("http://{}", cluster.grpc(1))).expect("an address");
    let channel = endpoint
        .connect_with_connector(connector)
        .await
        .expect("a connection");
    let open = v1::SidecarFrame {
        open: Some(v1::OpenSession {
            key: vec![key; 16],
            ttl_ms: 60_000,
            ..v1::OpenSession::default()
        }),
        ..v1::SidecarFrame::default()
    };
    let frames =
        futures::StreamExt::chain(futures::stream::iter([open]), futures::stream::pending());
    let mut request = tonic::Request::new(frames);
    let header = format!("Bearer {token}").parse().expect("ASCII");
    request.metadata_mut().insert("authorization", header);
    let mut stream = ClusterClient::new(channel)
        .session(request)
        .await?
        .into_inner();
    loop {
        let frame = in_call_time(stream.message()).await?.expect("a frame");
        if let Some(attached) = frame.attached {
            return Ok((attached.session, stream));
        }
    }
}

async fn end_of(mut stream: Streaming<v1::CoreFrame>) -> Status {
    loop {
        if let Err(status) = in_call_time(stream.message()).await.map(Option::unwrap) {
            return status;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_sidecar_is_asked_to_reconnect_and_gets_only_its_session_back() {
    let signer = Signer::new("first");
    let cluster = cluster(&signer).await;
    let token = signer.token(ISSUER, "sidelock", 3_600);
    let (session, stream) = open_as_old_sidecar(&cluster, &token, 1).await.unwrap();
    replace(
        &cluster.certificates().path("jwks.json"),
        &Signer::new("next").jwks,
    );
    assert!(end_of(stream).await.message().contains("connect again"));

    let (resumed, stream) = open_as_old_sidecar(&cluster, &token, 1).await.unwrap();
    assert_eq!(resumed, session);
    let another_token = signer.token(ISSUER, "sidelock", 7_200);
    for (token, key) in [(&token, 2), (&another_token, 1)] {
        let refused = open_as_old_sidecar(&cluster, token, key).await;
        assert_eq!(refused.unwrap_err().code(), Code::Unauthenticated);
    }
    // The sidecar may have a new token by now.
    assert!(end_of(stream).await.message().contains("connect again"));
}
