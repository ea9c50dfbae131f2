//! A node restarts at another IP address, and name servers keep the old one. Certificates have only the names.

use reqwest::Method;
use sidelock::tls::certificate_authority::Subject;

use crate::cluster::{CORE, Certificates, Cluster, send_to_node, until};

const PROCESSES: [&str; 4] = ["node-1", "node-2", "node-3", "sidecar-0"];
const NEW_IP: &str = "127.0.0.41";

async fn start() -> (Cluster, String) {
    let certificates = Certificates::new();
    let names = (1..=3).map(|node| format!("node{node}.test"));
    let subject = Subject {
        common_name: CORE.to_owned(),
        hosts: names.chain(["127.0.0.1".to_owned()]).collect(),
        uris: Vec::new(),
    };
    certificates.write(&certificates.authority, "core", &subject);
    certificates.issue(&certificates.authority, "app", "app");
    let mut cluster = Cluster::prepare(certificates, &[]);
    cluster.separate_networks();
    for node in 1..=3 {
        move_node(&mut cluster, node, &format!("127.0.0.1{node}"), &PROCESSES);
    }
    cluster.start_nodes().await;
    let url = cluster.certified("app").await;
    until_connected(&cluster, &url, true).await;
    (cluster, url)
}

/// Only the name servers of the `informed` processes learn the address.
fn move_node(cluster: &mut Cluster, node: usize, ip: &str, informed: &[&str]) {
    cluster.set_named_host(node, ip);
    for process in informed {
        cluster.set_network(process, &format!("node{node}.test"), ip);
    }
}

/// Waits until the sidecar has a direct stream to node 3, or has none.
async fn until_connected(cluster: &Cluster, url: &str, is_connected: bool) {
    until("a change of the connection", async || {
        let (_, status) = cluster.request(Method::GET, url, "/v1/status", None).await;
        (status["cores"][2]["connected"] == is_connected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_finds_a_moved_node_despite_its_name_server() {
    // Nobody listens at the old address; node 1 has got it; the name server does not answer.
    for answer in ["127.0.0.13", "127.0.0.11", "hang"] {
        let (mut cluster, url) = start().await;
        cluster.set_network("sidecar-0", "node3.test", answer);
        cluster.stop_node(3);
        until_connected(&cluster, &url, false).await;
        move_node(&mut cluster, 3, NEW_IP, &PROCESSES[..3]);
        cluster.start_node(3, &[]);
        until_connected(&cluster, &url, true).await;
        // The sidecar has not been talking to node 1 twice.
        cluster.stop_node(3);
        until_connected(&cluster, &url, false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_find_a_moved_node_despite_their_name_servers() {
    for answer in ["127.0.0.13", "127.0.0.11"] {
        let (mut cluster, url) = start().await;
        for process in PROCESSES {
            cluster.set_network(process, "node3.test", answer);
        }
        cluster.stop_node(3);
        until_connected(&cluster, &url, false).await;
        cluster.leader().await;
        move_node(&mut cluster, 3, NEW_IP, &["node-3"]);
        cluster.start_node(3, &[]);
        let nobody = cluster.certificates.credentials(None);
        let ready = cluster.operator(3, "/readyz");
        until("calls of the leader", async || {
            let (status, _) = send_to_node(&nobody, Method::GET, &ready, None).await?;
            (status == 200).then_some(())
        })
        .await;
        until_connected(&cluster, &url, true).await;
    }
}

/// As in a rollout, node 1 is the last to stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_moved_nodes_find_each_other_through_the_third() {
    let (mut cluster, _) = start().await;
    cluster.stop_node(2);
    cluster.stop_node(3);
    // Nobody listens at node 3's old address, and node 1 has got that of node 2.
    cluster.set_network("node-3", "node2.test", "127.0.0.11");
    move_node(&mut cluster, 2, "127.0.0.42", &["node-1", "node-2"]);
    move_node(&mut cluster, 3, NEW_IP, &["node-1", "node-3"]);
    cluster.start_node(2, &[]);
    cluster.start_node(3, &[]);
    let operator = cluster.certificates.credentials(Some("core"));
    for node in [2, 3] {
        let url = cluster.operator(node, "/v1/cluster");
        until("answers of all members", async || {
            let (_, status) = send_to_node(&operator, Method::GET, &url, None).await?;
            (status.matches(r#""reachable":true"#).count() == 3).then_some(())
        })
        .await;
    }
    cluster.stop_node(1);
    assert_ne!(cluster.leader().await, 1);
}
