//! Sidecars that lose the connection to some or all nodes, or are paused. Each process has a network of its own.
//!
//! These tests are slow and need root and `ip`. Run them with `--ignored`.

use std::net::IpAddr;
use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use crate::net::{Net, address};

/// The hosts of the two sidecars.
const POD: u16 = 4;
const OTHER: u16 = 5;

/// A cluster of three nodes, and two sidecars.
struct Setup {
    pod: Pod,
    other: Pod,
    cluster: TestCluster,
    net: Net,
}

/// Three nodes on the hosts 1 to 3. The test's own process is outside of their network, and must not call them.
fn start_cluster(net: &Net) -> TestCluster {
    TestCluster::of(3)
        .started_by(&net.launcher("{node}"))
        .flags(&["--insecure-plaintext"]) // no other process uses these networks
        .places(&|node, place| {
            place.host = address(node);
            let ip: IpAddr = place.host.parse().expect("an address");
            (place.grpc, place.http) = ((ip, 5626).into(), (ip, 5627).into());
        })
        .spawn()
}

async fn setup() -> Setup {
    let net = Net::new(5);
    let cluster = start_cluster(&net);
    let start = async |host| {
        let arguments = ["--session-ttl", "6s"];
        cluster
            .pod()
            .started_by(&net.launcher(host))
            .flags(&arguments)
            .start()
            .await
    };
    let (pod, other) = (start(POD).await, start(OTHER).await);
    Setup {
        pod,
        other,
        cluster,
        net,
    }
}

impl Setup {
    /// The node that leads.
    async fn leader(&self) -> u16 {
        let leader = self.other.until("a leader", async || {
            let status = self.other.get("/v1/status").await.body;
            let cores = status["cores"].as_array()?.clone();
            let leads = cores.iter().find(|core| core["leader"] == true)?;
            (1..=3).find(|node| leads["address"] == format!("{}:5626", address(*node)))
        });
        leader.await
    }

    /// Waits until the first sidecar reports that it has a stream to a node, or that it has none.
    async fn until_connected(&self, node: u16, is_connected: bool) {
        let address = format!("{}:5626", address(node));
        let reported = self.pod.until("a change of a connection", async || {
            let status = self.pod.get("/v1/status").await.body;
            let mut cores = status["cores"].as_array()?.iter();
            (cores.find(|core| core["address"] == address)?["connected"] == is_connected)
                .then_some(())
        });
        reported.await;
    }

    async fn until_mode(&self, mode: &str) -> serde_json::Value {
        let reached = self.pod.until(mode, async || {
            let body = self.pod.get("/v1/mode").await.body;
            (body["mode"] == mode).then_some(body)
        });
        reached.await
    }
}

#[tokio::test]
#[ignore = "slow: needs root and ip netns"]
async fn losing_a_follower_has_no_effect_on_a_sidecar() {
    let setup = setup().await;
    let leader = setup.leader().await;
    let follower = (1..=3)
        .find(|node| *node != leader)
        .expect("there are three");
    setup.pod.take("before", "a").await;
    setup.until_connected(follower, true).await;
    setup.net.cut(POD, follower);
    // Longer than the 3 seconds after which a sidecar becomes read-only.
    for round in 0..40 {
        let id = format!("round-{round}");
        setup.pod.take(&id, "b").await;
        setup.pod.release(&id).await;
        let renewed = setup
            .pod
            .send(Method::POST, "/v1/claims/before/renew", None)
            .await;
        assert_eq!((renewed.status, renewed.mode.as_str()), (200, "normal"));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    setup.until_connected(follower, false).await;
    setup.pod.take("after", "b").await;
}

#[tokio::test]
#[ignore = "slow: needs root and ip netns"]
async fn a_holder_keeps_its_lock_if_its_only_node_is_cut_off_from_the_leader() {
    let setup = setup().await;
    let leader = setup.leader().await;
    let (only, between) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    setup.pod.take("held", "a").await;
    setup.until_connected(only, true).await;
    for (one, other) in [(POD, leader), (POD, between), (only, leader)] {
        setup.net.cut(one, other);
    }
    let carrier = format!("{}:5626", address(only));
    let tunnel = setup.pod.until("a tunnel", async || {
        let status = setup.pod.get("/v1/status").await.body;
        let mut cores = status["cores"].as_array()?.iter();
        let is_tunnel = cores.any(|core| core["leader"] == true && core["through"] == carrier);
        is_tunnel.then_some(())
    });
    tunnel.await;
    setup.until_mode("normal").await;
    setup.pod.take("during", "b").await;
    let renewed = setup.pod.send(Method::POST, "/v1/claims/held/renew", None);
    assert_eq!(renewed.await.status, 200);
}

#[tokio::test]
#[ignore = "slow: needs root and ip netns"]
async fn a_sidecar_without_a_connection_is_read_only_until_it_is_back() {
    let setup = setup().await;
    let held = setup.pod.take("held", "a").await;
    setup.pod.take("let-go", "b").await;
    setup.other.take("elsewhere", "read-before").await;
    let read = setup.pod.until("a current answer", async || {
        let body = setup.pod.get("/v1/locks/read-before").await.body;
        (body["consistency"] == "linearizable").then_some(())
    });
    read.await;
    let mut events = setup.pod.events("/v1/claims/held/events").await;
    for node in 1..=3 {
        setup.net.cut(POD, node);
    }
    let event = events.until("mode").await;
    assert_eq!(
        (&event["mode"], &event["reason"]),
        (&json!("read-only"), &json!("core-unreachable"))
    );
    let refused = setup.pod.put("new", json!({ "lock": "c" })).await;
    assert_eq!((refused.status, refused.mode.as_str()), (503, "read-only"));
    assert_eq!(refused.body["code"], "core-unreachable");
    assert!(refused.body["retry_after_ms"].as_u64() > Some(0));
    let deleted = setup
        .pod
        .send(Method::DELETE, "/v1/claims/let-go", None)
        .await;
    assert_eq!(deleted.status, 202, "{deleted:?}");
    let renewed = setup
        .pod
        .send(Method::POST, "/v1/claims/held/renew", None)
        .await;
    assert!(
        matches!(
            (
                renewed.status,
                renewed.body["state"].as_str(),
                renewed.body["code"].as_str()
            ),
            (200, Some("granted"), None) | (503, None, Some("jeopardy"))
        ),
        "{renewed:?}"
    );
    let verify = json!({ "token": held["token"] });
    let path = "/v1/locks/a/verify";
    let verified = setup.pod.send(Method::POST, path, Some(verify)).await;
    match verified.status {
        200 => assert_eq!(
            (&verified.body["current"], &verified.body["held"]),
            (&json!(true), &json!(true))
        ),
        status => assert_eq!(
            (status, verified.mode.as_str()),
            (503, "read-only"),
            "{verified:?}"
        ),
    }
    let foreign = setup
        .pod
        .send(Method::POST, path, Some(json!({ "token": 999 })))
        .await;
    assert_eq!(foreign.status, 503, "{foreign:?}");
    // The sidecar still shows the locks that it has read or holds, with the age of this information.
    for lock in ["read-before", "a"] {
        let read = setup.pod.get(&format!("/v1/locks/{lock}")).await;
        let known = (read.status, &read.body["state"], &read.body["consistency"]);
        assert_eq!(known, (200, &json!("held"), &json!("cached")), "{read:?}");
        assert!(read.age.is_some() && read.mode == "read-only", "{read:?}");
    }
    let listed = setup.pod.get("/v1/locks?prefix=read").await.body;
    assert_eq!(listed["items"][0]["name"], "read-before", "{listed}");
    let never_read = setup.pod.get("/v1/locks/never-read").await;
    assert_eq!(
        (never_read.status, &never_read.body["code"]),
        (503, &json!("core-unreachable"))
    );
    let linearizable = setup.pod.get("/v1/locks/a?consistency=linearizable").await;
    assert_eq!(linearizable.status, 503);
    for node in 1..=3 {
        setup.net.restore(POD, node);
    }
    while events.until("mode").await["mode"] != "normal" {}
    // The session was never lost, so the claim has held all the time.
    let claim = setup.pod.get("/v1/claims/held").await.body;
    assert_eq!(
        (&claim["state"], &claim["token"]),
        (&json!("granted"), &held["token"])
    );
    setup.other.take("next", "b").await;
}

#[tokio::test]
#[ignore = "slow: needs root and ip netns"]
async fn a_sidecar_that_reaches_only_a_cut_off_node_reads_from_it_and_loses_its_claims() {
    let setup = setup().await;
    setup.pod.take("held", "a").await;
    setup.pod.release("held").await;
    let held = setup.pod.take("again", "a").await;
    setup.other.take("elsewhere", "b").await;
    let mut events = setup.pod.events("/v1/claims/again/events").await;
    let leader = setup.leader().await;
    let (only, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    for (one, other) in [(POD, leader), (POD, other), (only, leader), (only, other)] {
        setup.net.cut(one, other);
    }
    setup.until_mode("read-only").await;
    setup.until_connected(leader, false).await;
    setup.until_connected(other, false).await;
    assert_eq!(
        setup.until_mode("read-only").await["reason"],
        "node-cut-off"
    );
    // The node still answers, and the response has the consistency `cached`.
    let read = setup.pod.get("/v1/locks/b").await;
    assert_eq!(read.status, 200, "{read:?}");
    assert_eq!(read.body["consistency"], "cached", "{read:?}");
    assert_eq!(read.body["state"], "held", "{read:?}");
    assert_eq!(read.mode, "read-only");
    assert!(read.age.is_some(), "a cached read has an age");
    // The sidecar reports jeopardy before the cluster gives the lock to somebody else.
    events.until("jeopardy").await;
    let next = setup.other.take("next", "a").await;
    assert!(next["token"].as_u64() > held["token"].as_u64());
    let claim = setup.pod.get("/v1/claims/again").await.body;
    assert_eq!(claim["state"], "jeopardy", "{claim}");
    setup.net.restore(POD, leader);
    let lost = events.until("lost").await;
    assert_eq!(lost["reason"], "session-lost", "{lost}");
    setup.until_mode("normal").await;
}

#[tokio::test]
#[ignore = "slow: needs root and ip netns"]
async fn during_an_election_no_claim_is_refused() {
    let setup = setup().await;
    setup.pod.take("held", "a").await;
    let leader = setup.leader().await;
    setup.cluster.signal(leader, Signal::STOP);
    // New claims wait for the election. None is refused.
    for round in 0..30 {
        let id = format!("round-{round}");
        setup.pod.take(&id, "b").await;
        setup.pod.release(&id).await;
        let claim = setup.pod.get("/v1/claims/held").await;
        assert_eq!(
            (claim.body["state"].as_str(), claim.mode.as_str()),
            (Some("granted"), "normal")
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let replaced = async || (setup.leader().await != leader).then_some(());
    setup.other.until("another leader", replaced).await;
    setup.cluster.signal(leader, Signal::CONT);
}

#[tokio::test]
#[ignore = "slow: needs root and ip netns"]
async fn without_a_quorum_locks_can_be_read_but_not_granted() {
    let setup = setup().await;
    setup.pod.take("held", "a").await;
    // A delegated lock is not granted either.
    for id in ["one", "two", "three"] {
        setup.pod.take(id, "delegated").await;
        setup.pod.release(id).await;
    }
    let leader = setup.leader().await;
    for node in (1..=3).filter(|node| *node != leader) {
        setup.cluster.signal(node, Signal::STOP);
    }
    let mode = setup.until_mode("read-only").await;
    assert_eq!(mode["reason"], "node-cut-off", "{mode}");
    for lock in ["delegated", "free"] {
        let refused = setup
            .pod
            .put(&format!("new-{lock}"), json!({ "lock": lock }))
            .await;
        assert_eq!(
            (refused.status, &refused.body["code"]),
            (503, &json!("no-quorum"))
        );
    }
    let read = setup.other.get("/v1/locks/a").await;
    assert_eq!(
        (read.status, &read.body["consistency"]),
        (200, &json!("cached")),
        "{read:?}"
    );
    for node in (1..=3).filter(|node| *node != leader) {
        setup.cluster.signal(node, Signal::CONT);
    }
    setup.until_mode("normal").await;
    setup.pod.take("new-delegated", "delegated").await;
}

#[tokio::test]
#[ignore = "slow: needs root and ip netns"]
async fn a_sidecar_that_was_paused_past_its_deadline_reports_no_claim_as_granted() {
    let setup = setup().await;
    for id in ["one", "two", "three"] {
        setup.pod.take(id, "delegated").await;
        setup.pod.release(id).await;
    }
    setup.pod.take("plain", "a").await;
    setup.pod.take("local", "delegated").await;
    setup.pod.signal(Signal::STOP);
    setup.other.take("next-a", "a").await;
    setup.other.take("next-delegated", "delegated").await;
    setup.pod.signal(Signal::CONT);
    // Even the first response must not report the claims as granted.
    for round in 0..100 {
        for id in ["plain", "local"] {
            let claim = setup.pod.get(&format!("/v1/claims/{id}")).await.body;
            let state = claim["state"].as_str().unwrap_or("");
            assert!(["jeopardy", "lost"].contains(&state), "{round}: {claim}");
        }
        let verify = json!({ "token": 1 });
        let verified = setup
            .pod
            .send(Method::POST, "/v1/locks/a/verify", Some(verify))
            .await;
        assert_ne!(verified.body["held"], true, "{verified:?}");
        let renewed = setup
            .pod
            .send(Method::POST, "/v1/claims/local/renew", None)
            .await;
        assert!([410, 503].contains(&renewed.status), "{renewed:?}");
    }
    let lost = setup.pod.until("its claim's end", async || {
        let claim = setup.pod.get("/v1/claims/local").await.body;
        (claim["state"] == "lost").then_some(claim)
    });
    lost.await;
}

#[tokio::test]
#[ignore = "slow: needs root and ip netns"]
async fn a_client_whose_machine_is_gone_leaves_the_queue() {
    let net = Net::new(OTHER);
    let cluster = start_cluster(&net);
    let http = format!("{}:5625", address(POD));
    let arguments = ["--http", &http, "--insecure-plaintext"];
    let pod = cluster
        .pod()
        .started_by(&net.launcher(POD))
        .flags(&arguments)
        .start()
        .await;
    pod.take("held", "a").await;
    let mut client = net
        .on(OTHER)
        .args(["run", "--url", &format!("http://{http}"), "a", "true"])
        .spawn()
        .expect("ip can be started");
    let queue = async |length: u64| {
        let reached = pod.until("another length of the queue", async || {
            let lock = pod.get("/v1/locks/a").await.body;
            (lock["queue_length"] == length).then_some(())
        });
        reached.await;
    };
    queue(1).await;
    // The connection ends without a packet.
    net.cut(POD, OTHER);
    queue(0).await;
    client.kill().expect("the process is ours");
    client.wait().expect("the process is ours");
}
