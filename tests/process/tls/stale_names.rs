//! A node restarts at another IP address, and name servers keep the old one. Certificates have only the names.

use reqwest::Method;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;

use crate::network::Networks;

const PROCESSES: [&str; 4] = ["node-1", "node-2", "node-3", "sidecar-0"];
const NEW_IP: &str = "127.0.0.41";

async fn start() -> (Networks, TestCluster, Pod) {
    let certificates = Certificates::default();
    let names = (1..=3).map(|node| format!("node{node}.test"));
    let hosts = names.chain(["127.0.0.1".to_owned()]).collect();
    certificates.core_for(&certificates.authority, hosts);
    certificates.issue(&certificates.authority, "app", "app");
    let networks = Networks::compile();
    let mut cluster = TestCluster::of(3)
        .tls(certificates)
        .started_by(&networks.launcher("node-{node}"))
        .prepare();
    for node in 1..=3 {
        move_node(
            &mut cluster,
            &networks,
            node,
            &format!("127.0.0.1{node}"),
            &PROCESSES,
        );
    }
    cluster.start_founders();
    cluster.until_ready().await;
    let pod = cluster
        .pod()
        .tcp()
        .certificate("app")
        .started_by(&networks.launcher("sidecar-0"))
        .start()
        .await;
    until_connected(&pod, true).await;
    (networks, cluster, pod)
}

/// From its next start on, a node listens at this IP address. All nodes use one port.
/// Only the name servers of the `informed` processes learn the address.
fn move_node(
    cluster: &mut TestCluster,
    networks: &Networks,
    node: u16,
    ip: &str,
    informed: &[&str],
) {
    let port = cluster.place(1).grpc.port();
    let place = cluster.place_mut(node);
    place.host = format!("node{node}.test");
    place.grpc = format!("{ip}:{port}").parse().expect("an address");
    for process in informed {
        networks.set(process, &format!("node{node}.test"), ip);
    }
}

/// Waits until the sidecar has a direct stream to node 3, or has none.
async fn until_connected(pod: &Pod, is_connected: bool) {
    until("a change of the connection", async || {
        let (_, status) = pod.request(Method::GET, "/v1/status", None).await;
        (status["cores"][2]["connected"] == is_connected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_finds_a_moved_node_despite_its_name_server() {
    // Nobody listens at the old address; node 1 has got it; the name server does not answer.
    for answer in ["127.0.0.13", "127.0.0.11", "hang"] {
        let (networks, mut cluster, pod) = start().await;
        networks.set("sidecar-0", "node3.test", answer);
        cluster.kill(3);
        until_connected(&pod, false).await;
        move_node(&mut cluster, &networks, 3, NEW_IP, &PROCESSES[..3]);
        cluster.start_member(3, &[]);
        until_connected(&pod, true).await;
        // The sidecar has not been talking to node 1 twice.
        cluster.kill(3);
        until_connected(&pod, false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_find_a_moved_node_despite_their_name_servers() {
    for answer in ["127.0.0.13", "127.0.0.11"] {
        let (networks, mut cluster, pod) = start().await;
        for process in PROCESSES {
            networks.set(process, "node3.test", answer);
        }
        cluster.kill(3);
        until_connected(&pod, false).await;
        cluster.leader().await;
        move_node(&mut cluster, &networks, 3, NEW_IP, &["node-3"]);
        cluster.start_member(3, &[]);
        let nobody = cluster.certificates().credentials(None);
        let ready = cluster.url(3, "/readyz");
        until("calls of the leader", async || {
            let (status, _) = send_to_node(&nobody, Method::GET, &ready, None).await?;
            (status == 200).then_some(())
        })
        .await;
        until_connected(&pod, true).await;
    }
}

/// As in a rollout, node 1 is the last to stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_moved_nodes_find_each_other_through_the_third() {
    let (networks, mut cluster, _pod) = start().await;
    cluster.kill(2);
    cluster.kill(3);
    // Nobody listens at node 3's old address, and node 1 has got that of node 2.
    networks.set("node-3", "node2.test", "127.0.0.11");
    move_node(
        &mut cluster,
        &networks,
        2,
        "127.0.0.42",
        &["node-1", "node-2"],
    );
    move_node(&mut cluster, &networks, 3, NEW_IP, &["node-1", "node-3"]);
    cluster.start_member(2, &[]);
    cluster.start_member(3, &[]);
    let operator = cluster.certificates().credentials(Some("core"));
    for node in [2, 3] {
        let url = cluster.url(node, "/v1/cluster");
        until("answers of all members", async || {
            let (_, status) = send_to_node(&operator, Method::GET, &url, None).await?;
            (status.matches(r#""reachable":true"#).count() == 3).then_some(())
        })
        .await;
    }
    cluster.kill(1);
    assert_ne!(cluster.leader().await, 1);
}
