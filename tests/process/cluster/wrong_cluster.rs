//! Sidecars and empty nodes know which cluster is theirs: rules C4 and C24.

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::proxy::Proxy;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use super::operator::{fleet, run, single_node, succeed};
use super::restores::{assert_token_rises, backup, restore};

/// A longer election timeout lengthens the founding delay, which a busy machine needs.
const LONG_FOUNDING_DELAY: [&str; 2] = ["--election-timeout", "2s"];

async fn cluster_id(cluster: &TestCluster) -> String {
    let id = async || Some(cluster.status(1).await?["cluster_id"].as_str()?.to_owned());
    cluster.until("the id of the cluster", id).await
}

/// The first response to a try that is not about an outage.
async fn decision(pod: &Pod, lock: &str) -> u16 {
    let attempt = async || Some(pod.put("try", json!({"lock": lock})).await.status);
    let decided = async || attempt().await.filter(|status| *status < 500);
    pod.until("a decision", decided).await
}

/// Three addresses. The first leads to `other`, and the rest to `own`, through proxies.
async fn mixed_addresses(own: &TestCluster, other: &TestCluster) -> (String, [Proxy; 2]) {
    let proxies = [own.proxy(1).await, own.proxy(1).await];
    let addresses = format!(
        "{},{},{}",
        other.grpc(1),
        proxies[0].address,
        proxies[1].address
    );
    (addresses, proxies)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_sidecars_follow_most_of_their_nodes() {
    let (own, other) = tokio::join!(single_node(), single_node());
    let holder = own.pod().start().await;
    holder.take("holder", "a").await;
    let (addresses, _proxies) = mixed_addresses(&own, &other).await;
    for _ in 0..4 {
        let pod = own.pod().cores(&addresses).start_live().await;
        pod.until_logged("node of another cluster").await;
        // On a very busy machine, the other cluster can be the only one that answers in time.
        let is_outvoted =
            async || (pod.get("/v1/mode").await.body["reason"] == "wrong-cluster").then_some(());
        tokio::select! {
            status = decision(&pod, "a") => assert_eq!(status, 409),
            () = pod.until("the contradiction", is_outvoted) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_does_not_choose_between_two_nodes_that_disagree() {
    let (one, mut other) = tokio::join!(single_node(), single_node());
    let addresses = format!("{},{}", one.grpc(1), other.grpc(1));
    // On a very busy machine, only one of the nodes may answer in time.
    let start_undecided = async || {
        let pod = one.pod().cores(&addresses).start_live().await;
        let (status, problem) = pod.claim("early", &rand::random::<u64>().to_string()).await;
        let is_explained = problem["detail"]
            .as_str()?
            .contains("belong to different clusters");
        (status == 503 && is_explained).then_some(pod)
    };
    let pod = one
        .until("a sidecar that says why it has no cluster", start_undecided)
        .await;
    other.kill(1);
    assert_eq!(decision(&pod, "a").await, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_that_most_nodes_contradict_grants_nothing_more_but_keeps_its_holders() {
    let (own, other) = tokio::join!(single_node(), single_node());
    let (addresses, proxies) = mixed_addresses(&own, &other).await;
    proxies.iter().for_each(Proxy::cut);
    let pod = own.pod().cores(&addresses).start().await;
    for round in 0..5 {
        pod.take(&format!("use-{round}"), "delegated").await;
        pod.release(&format!("use-{round}")).await;
    }
    let durable_id = "d".repeat(32);
    let durable = json!({"lock": "durable", "durable": true, "ttl_ms": 600_000});
    assert_eq!(pod.put(&durable_id, durable).await.status, 201);
    pod.take("holder", "a").await;
    let waiter = pod.put("waiter", json!({"lock": "a", "wait_ms": 600_000}));
    let contradict = async {
        let is_queued =
            async || (pod.get("/v1/claims/waiter").await.body["state"] == "queued").then_some(());
        pod.until("the waiter", is_queued).await;
        proxies.iter().for_each(Proxy::restore);
    };
    let (refusal, ()) = tokio::join!(waiter, contradict);
    assert_eq!(
        (refusal.status, &refusal.body["cause"]),
        (503, &json!("wrong-cluster"))
    );
    pod.until_logged("sidecar grants no more locks").await;
    let mode = pod.get("/v1/mode").await.body;
    assert_eq!(
        (&mode["mode"], &mode["reason"]),
        (&json!("read-only"), &json!("wrong-cluster"))
    );
    assert!(
        mode["detail"]
            .as_str()
            .unwrap()
            .contains(&cluster_id(&own).await),
        "{mode}"
    );

    proxies.iter().for_each(Proxy::cut);
    let claims = [
        json!({"lock": "delegated"}),
        json!({"lock": "b", "mode": "shared"}),
        json!({"lock": "b", "durable": true, "ttl_ms": 10_000}),
    ];
    for claim in claims {
        assert_eq!(
            pod.put(&"e".repeat(32), claim).await.body["cause"],
            "wrong-cluster"
        );
    }
    for id in ["holder", &durable_id] {
        let path = format!("/v1/claims/{id}/renew");
        let (status, claim) = pod.request(Method::POST, &path, Some(json!({}))).await;
        assert_eq!(
            (status, &claim["state"]),
            (200, &Value::from("granted")),
            "{claim}"
        );
        pod.release(id).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_may_have_the_nodes_of_several_clusters_of_a_fleet() {
    let (main, eu) = fleet().await;
    let (addresses, proxies) = mixed_addresses(&eu, &main).await;
    proxies.iter().for_each(Proxy::cut);
    let outnumbered = main.pod().cores(&addresses).start().await;
    proxies.iter().for_each(Proxy::restore);
    let tied = main
        .pod()
        .cores(&format!("{},{}", main.grpc(1), eu.grpc(1)));
    let tied = tied.start().await;
    let has_compared = async || {
        proxies
            .iter()
            .all(|it| it.forwarded_bytes() > 2_000)
            .then_some(())
    };
    outnumbered
        .until("repeated calls of the other cluster", has_compared)
        .await;
    for (name, pod) in [("tied", tied), ("outnumbered", outnumbered)] {
        pod.take("here", name).await;
        pod.take("there", &format!("{{eu}}/{name}")).await;
        assert!(
            !pod.read_log().contains("node of another cluster"),
            "{}",
            pod.log()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_whose_cluster_works_lets_the_next_one_form() {
    let (main, mut next) = (single_node().await, TestCluster::of(1).prepare());
    let addresses = format!("{},{}", main.grpc(1), next.grpc(1));
    let pod = main.pod().cores(&addresses).start().await;
    next.enable_founding_delay();
    next.start_founders();
    pod.until_logged(&cluster_id(&next).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_of_a_cluster_that_has_left_its_fleet_can_form_a_new_one() {
    let (main, mut eu) = fleet().await;
    let pod = eu.pod().start().await;
    succeed(&main, 1, &["fleet", "remove", "eu"]);
    pod.until_logged("cluster has left its fleet").await;
    eu.enable_founding_delay();
    eu.kill(1);
    eu.wipe(1);
    eu.start_member(1, &LONG_FOUNDING_DELAY);
    pod.until_logged(&cluster_id(&eu).await).await;
    assert_eq!(decision(&pod, "{eu}/a").await, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_nodes_remember_a_cluster_that_one_of_them_has_seen() {
    let mut cluster = TestCluster::of(3).start_ready().await;
    let former = cluster_id(&cluster).await;
    cluster.enable_founding_delay();
    // The node with the lowest id, which would form the cluster, never sees the former one.
    for node in [3, 2, 1] {
        cluster.kill(node);
        cluster.wipe(node);
        cluster.start_member(node, &[]);
        if node != 1 {
            cluster.not_ready(node, "is in an existing cluster").await;
        }
    }
    let advice = format!("--abandon-cluster {former}");
    for node in 1..=3 {
        cluster.not_ready(node, &advice).await;
    }
    let (code, text) = run(&cluster, 1, &["cluster", "status"]);
    assert!(code == Some(69) && text.contains(&advice), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_sidecar_keeps_an_empty_node_from_forming_a_cluster_until_an_operator_decides() {
    let mut cluster = single_node().await;
    let (former, file) = (cluster_id(&cluster).await, backup(&cluster));
    let pod = cluster.pod().start().await;
    cluster.enable_founding_delay();
    let restart_empty = |cluster: &mut TestCluster, more: &[&str]| {
        cluster.kill(1);
        cluster.wipe(1);
        cluster.start_member(1, &[&LONG_FOUNDING_DELAY, more].concat());
    };
    restart_empty(
        &mut cluster,
        &["--token-floor", "5", "--abandon-cluster", "abc"],
    );
    cluster
        .not_ready(1, &format!("cluster {former} from a sidecar"))
        .await;

    restart_empty(&mut cluster, &["--abandon-cluster", &former]);
    assert_ne!(cluster_id(&cluster).await, former);

    restore(&mut cluster, &file, &[]).await;
    assert_token_rises(&pod, &mut 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_without_any_right_does_not_keep_a_cluster_from_forming() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "app", "app");
    let mut cluster = TestCluster::of(1).tls(certificates).start_ready().await;
    let pod = cluster.pod().certificate("app").start().await;
    cluster.enable_founding_delay();
    cluster.kill(1);
    cluster.wipe(1);
    cluster.start_member(1, &LONG_FOUNDING_DELAY);
    cluster.not_ready(1, "from a sidecar of").await;

    cluster.kill(1);
    std::fs::write(cluster.rules_file(), "rules: []").unwrap();
    let rules = cluster.rules_file().display().to_string();
    cluster.start_member(1, &["--rules", &rules]);
    cluster.until_answer(1, "/readyz", 200, "").await;
    pod.until_logged("node of another cluster").await;
}
