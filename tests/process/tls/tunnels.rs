//! Sidecars that reach the leader only through another node.

use futures::stream::{self, StreamExt};
use reqwest::Method;
use serde_json::{Value, json};
use sidelock::core::raft_types::raft_id;
use sidelock::tls::connector::Connector;
use sidelock::wire::v1;
use sidelock::wire::v1::tunnel_client::TunnelClient;
use sidelock_testkit::cluster::certificates::{Certificates, replace};
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::sidecars::PodBuilder;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{in_time, until};
use sidelock_testkit::environment::clean_command;
use sidelock_testkit::retries::report_retry;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::network::{Fault, Networks, Way};
use sidelock_testkit::cluster::token_signer::{ISSUER, POD, Signer};

/// Three nodes with rules and tokens, and the way of the first sidecar to each of them.
struct Site {
    cluster: TestCluster,
    ways: Vec<Way>,
    signer: Signer,
    pod: Option<Pod>,
    networks: Networks,
}

impl Site {
    async fn start() -> Self {
        let (signer, certificates) = (Signer::new("k1"), Certificates::default());
        for identity in ["ops", "stranger"] {
            certificates.issue(&certificates.authority, identity, identity);
        }
        let rules = format!(
            "rules: [{{identities: [\"{POD}\"], prefixes: [shop/], may: [read, claim]}}, {{identities: [ops], prefixes: [\"\"], may: [read, admin]}}]"
        );
        let write = |name: &str, text: &str| {
            std::fs::write(certificates.path(name), text).expect("written");
            certificates.path(name).display().to_string()
        };
        let [jwks, ..] = [1, 2, 3].map(|node| write(&format!("jwks{node}"), &signer.jwks));
        let jwks = format!("{}{{node}}", jwks.trim_end_matches('1'));
        write("token", &signer.token(ISSUER, "sidelock", 3_600));
        let flags = ["--token-jwks", &jwks, "--token-issuer", ISSUER];
        let cluster = TestCluster::of(3)
            .tls(certificates)
            .rules(&rules)
            .flags(&flags)
            .start_ready()
            .await;
        let networks = Networks::compile();
        let mut ways = Vec::new();
        for node in 1..=3 {
            let way = Way::to(cluster.grpc(node)).await;
            let port = cluster.place(node).grpc.port().to_string();
            networks.set("sidecar-0", &port, &way.port.to_string());
            ways.push(way);
        }
        Self {
            cluster,
            ways,
            signer,
            pod: None,
            networks,
        }
    }

    async fn start_sidecar(&mut self, cores: &str) {
        self.pod = Some(
            self.new_sidecar("sidecar-0")
                .cores(cores)
                .start_live()
                .await,
        );
    }

    /// Only `sidecar-0` uses the ways.
    fn new_sidecar(&self, name: &str) -> PodBuilder<'_> {
        let token = self.cluster.certificates().path("token");
        let pod = self.cluster.pod().tcp().token(&token);
        pod.started_by(&self.networks.launcher(name))
    }

    fn pod(&self) -> &Pod {
        self.pod.as_ref().expect("a sidecar was started")
    }

    fn set(&self, node: u16, fault: Option<Fault>) {
        self.ways[usize::from(node) - 1].set(fault);
    }

    async fn send(&self, method: Method, path: &str, body: Option<Value>) -> (u16, Value) {
        self.pod().request(method, path, body).await
    }

    /// Takes a new lock. A busy machine may need more than one try.
    async fn take(&self, id: &str, is_durable: bool) {
        let body =
            json!({ "lock": format!("shop/{id}"), "ttl_ms": 300_000, "durable": is_durable });
        let path = format!("/v1/claims/{id}");
        until("a grant", async || {
            let (status, _) = self.send(Method::PUT, &path, Some(body.clone())).await;
            if status >= 300 {
                report_retry(&format!("claim {id} got {status}"));
            }
            (status < 300).then_some(())
        })
        .await;
    }

    async fn assert_held(&self, id: &str) {
        let path = format!("/v1/claims/{id}/renew");
        let (status, claim) = self.send(Method::POST, &path, None).await;
        assert_eq!(
            (status, &claim["state"]),
            (200, &json!("granted")),
            "{claim}"
        );
    }

    /// The leader that the sidecar uses, and the node that carries the connection.
    async fn route(&self) -> Option<(u16, Option<u16>)> {
        let (_, status) = self.send(Method::GET, "/v1/status", None).await;
        let mut cores = status["cores"].as_array()?.iter();
        let used = cores.find(|core| core["leader"] == true)?;
        let node = |address: &Value| (1..=3).find(|node| *address == self.cluster.grpc(*node));
        Some((node(&used["address"])?, node(&used["through"])))
    }

    async fn until_carrier(&self, leader: u16, is_wanted: impl Fn(u16) -> bool) -> u16 {
        until("a tunnel", async || {
            let (to, carrier) = self.route().await?;
            if to != leader {
                // On a starved machine, an election can move the leadership to a node that needs no tunnel.
                let operator = self.cluster.certificates().credentials(Some("ops"));
                let (url, body) = (
                    self.cluster.url(to, "/v1/cluster/transfer"),
                    json!({ "node": leader }),
                );
                send_to_node(&operator, Method::POST, &url, Some(body)).await;
            }
            carrier.filter(|carrier| to == leader && is_wanted(*carrier))
        })
        .await
    }

    async fn until_direct(&self) -> u16 {
        until("the direct way", async || {
            let (leader, carrier) = self.route().await?;
            carrier.is_none().then_some(leader)
        })
        .await
    }

    async fn ask_node(&self, node: u16, method: Method, path: &str, body: Option<Value>) -> String {
        let operator = self.cluster.certificates().credentials(Some("ops"));
        let url = self.cluster.url(node, path);
        let answer = send_to_node(&operator, method, &url, body).await;
        answer.expect("the node answers").1
    }

    async fn until_refused(&self, cause: &str) -> Value {
        until(cause, async || {
            let (_, problem) = self.pod().claim("refused", "shop/refused").await;
            (problem["cause"] == cause).then_some(problem)
        })
        .await
    }
}

fn others(node: u16) -> [u16; 2] {
    [node % 3 + 1, (node + 1) % 3 + 1]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_keeps_its_lock_however_the_direct_way_fails() {
    for fault in [Fault::BlackHole, Fault::OneWay, Fault::Reset] {
        let mut site = Site::start().await;
        site.start_sidecar(&site.cluster.cores()).await;
        site.take("held", false).await;
        site.take("durable", true).await;
        let leader = site.until_direct().await;
        let session = site.pod().session().await;

        site.set(leader, Some(fault));
        site.take("during", true).await;
        site.until_carrier(leader, |_| true).await;
        site.assert_held("held").await;
        site.assert_held("durable").await;

        site.set(leader, None);
        site.until_direct().await;
        site.take("after", false).await;
        for id in ["held", "durable", "during"] {
            site.assert_held(id).await;
        }
        assert_eq!(site.pod().session().await, session, "{fault:?}");
        until("the end of the tunnel", async || {
            let status = site
                .ask_node(leader, Method::GET, "/v1/cluster", None)
                .await;
            (!status.contains("tunnel_count")).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_that_starts_with_one_node_in_reach_follows_each_leader() {
    let mut site = Site::start().await;
    let leader = site.cluster.leader().await;
    let [only, next] = others(leader);
    site.set(leader, Some(Fault::BlackHole));
    site.set(next, Some(Fault::BlackHole));
    site.start_sidecar(&site.cluster.grpc(only)).await;
    site.take("held", false).await;
    site.until_carrier(leader, |carrier| carrier == only).await;

    let body = Some(json!({ "node": next }));
    site.ask_node(leader, Method::POST, "/v1/cluster/transfer", body)
        .await;
    site.until_carrier(next, |carrier| carrier == only).await;
    site.take("after", false).await;
    site.assert_held("held").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_the_tunnel_and_another_node_takes_it_over() {
    let mut site = Site::start().await;
    let leader = site.cluster.leader().await;
    site.set(leader, Some(Fault::Reset));
    site.start_sidecar(&site.cluster.cores()).await;
    site.take("held", false).await;
    let carrier = site.until_carrier(leader, |_| true).await;

    let metrics = site.ask_node(carrier, Method::GET, "/metrics", None).await;
    assert!(
        metrics.contains("sidelock_tunnels_carried 1\n"),
        "{metrics}"
    );
    let metrics = site.pod().client().get(site.pod().url("/metrics"));
    let metrics = metrics.send().await.unwrap().text().await.unwrap();
    assert!(metrics.contains("sidelock_core_tunnels 1\n"), "{metrics}");
    let status = clean_command(env!("CARGO_BIN_EXE_sidelock"))
        .args([
            "cluster",
            "status",
            "--core-url",
            &site.cluster.url(leader, ""),
        ])
        .args(site.cluster.certificates().flags("ops"))
        .output_in_time();
    let status = String::from_utf8(status.unwrap().stdout).unwrap();
    let line = format!("({POD})\" reaches node {leader} only through node {carrier}");
    assert!(status.contains(&line), "{status}");

    site.set(carrier, Some(Fault::BlackHole));
    site.take("after-silence", false).await;
    let second = site.until_carrier(leader, |node| node != carrier).await;
    site.set(carrier, None);
    site.cluster.kill(second);
    site.take("after-kill", false).await;
    site.until_carrier(leader, |node| node == carrier).await;
    site.assert_held("held").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_checks_the_token_itself_and_the_error_names_it() {
    let mut site = Site::start().await;
    let leader = site.cluster.leader().await;
    let keys = site.cluster.certificates().path(&format!("jwks{leader}"));
    std::fs::write(&keys, Signer::new("k1").jwks).unwrap();
    let refuses = async || {
        let token = site.signer.token(ISSUER, "sidelock", 3_600);
        let code = open_tunnel(&site, leader, Caller::Token(token), leader).await;
        (code == Code::Unauthenticated).then_some(())
    };
    until("other keys", refuses).await;
    site.set(leader, Some(Fault::Reset));
    site.start_sidecar(&site.cluster.cores()).await;

    let problem = site.until_refused("credentials-refused").await;
    assert_eq!(problem["code"], "core-unreachable");
    assert_eq!(problem["node"], site.cluster.grpc(leader));
    assert!(
        problem["detail"].to_string().contains("invalid token"),
        "{problem}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_that_reaches_only_a_lone_node_does_not_claim_to_know_the_quorum() {
    let mut site = Site::start().await;
    site.start_sidecar(&site.cluster.cores()).await;
    for node in [2, 3] {
        site.cluster.kill(node);
    }
    let problem = site.until_refused("node-cut-off").await;
    assert_eq!(problem["code"], "no-quorum");
    assert_eq!(problem["node"], site.cluster.grpc(1));
    assert!(!format!("{} {}", problem["title"], problem["detail"]).contains("quorum"));
    for path in ["/v1/mode", "/readyz"] {
        let (_, body) = site.send(Method::GET, path, None).await;
        assert_eq!(body["reason"], "node-cut-off", "{path}");
    }
}

enum Caller {
    Nobody,
    Certificate(&'static str),
    Token(String),
}

/// Asks a node for a tunnel to the first incarnation of another one.
async fn open_tunnel(site: &Site, at: u16, caller: Caller, to: u16) -> Code {
    let status = site.ask_node(at, Method::GET, "/v1/cluster", None).await;
    let status: Value = serde_json::from_str(&status).expect("JSON");
    let first = v1::TunnelRequest {
        cluster_id: status["cluster_id"].as_str().expect("an id").to_owned(),
        to: raft_id(to, 1),
        ..v1::TunnelRequest::default()
    };
    let mut request = tonic::Request::new(stream::iter([first]).chain(stream::pending()));
    let mut certificate = None;
    match caller {
        Caller::Nobody => {}
        Caller::Certificate(file) => certificate = Some(file),
        Caller::Token(token) => {
            let header = format!("Bearer {token}").parse().expect("ASCII");
            request.metadata_mut().insert("authorization", header);
        }
    }
    let connector = Connector::new(Some(site.cluster.certificates().credentials(certificate)));
    let endpoint = Endpoint::from_shared(format!("http://{}", site.cluster.grpc(at)));
    let channel = endpoint
        .expect("valid")
        .connect_with_connector_lazy(connector);
    let opened = in_time(TunnelClient::new(channel).open(request)).await;
    opened.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tunnel_needs_rights_and_leads_only_to_other_members() {
    let mut site = Site::start().await;
    site.cluster.kill(3);
    for (caller, to, expected) in [
        (Caller::Nobody, 2, Code::Unauthenticated),
        (Caller::Certificate("stranger"), 2, Code::PermissionDenied),
        (Caller::Certificate("ops"), 1, Code::NotFound),
        (Caller::Certificate("ops"), 4, Code::NotFound),
        (Caller::Certificate("ops"), 3, Code::Unavailable),
    ] {
        assert_eq!(open_tunnel(&site, 1, caller, to).await, expected, "to {to}");
    }
    until("a tunnel", async || {
        let code = open_tunnel(&site, 1, Caller::Certificate("ops"), 2).await;
        (code == Code::Ok).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_gets_its_grant_through_a_tunnel_although_its_sidecar_sends_nothing() {
    let mut site = Site::start().await;
    // With the longest session, the next renewal comes after the end of the test.
    let waiting = site
        .new_sidecar("sidecar-0")
        .flags(&["--session-ttl", "5m"])
        .start_live()
        .await;
    site.pod = Some(site.new_sidecar("sidecar-1").start_live().await);
    site.take("wanted", false).await;
    let holding = site.pod.replace(waiting).unwrap();
    let body = json!({ "lock": "shop/wanted", "queue": true, "wait_ms": 60_000 });
    let (status, claim) = site.send(Method::PUT, "/v1/claims/next", Some(body)).await;
    assert_eq!(status, 202, "{claim}");
    let leader = site.until_direct().await;

    site.set(leader, Some(Fault::BlackHole));
    holding.release("wanted").await;
    until("the grant", async || {
        let (_, claim) = site.send(Method::GET, "/v1/claims/next", None).await;
        (claim["state"] == "granted").then_some(())
    })
    .await;
    site.until_carrier(leader, |_| true).await;
    let log = site.pod().read_log();
    assert!(!log.contains("keep-alive timed out"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_gets_a_tunnel_after_it_has_lost_its_rule() {
    let mut site = Site::start().await;
    site.pod = Some(site.new_sidecar("sidecar-0").start_live().await);
    site.take("held", false).await;
    replace(
        &site.cluster.rules_file(),
        "rules: [{identities: [ops], prefixes: [''], may: [read]}]",
    );
    for node in 1..=3 {
        site.cluster.until_logged(node, "files reloaded").await;
    }
    let leader = site.until_direct().await;
    site.set(leader, Some(Fault::BlackHole));
    site.until_carrier(leader, |_| true).await;
    site.pod().release("held").await;
}
