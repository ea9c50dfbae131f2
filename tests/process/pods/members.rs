//! The members of a cluster change while a sidecar is connected that was started with one address.

use serde_json::json;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The addresses of the nodes that the sidecar is connected to, sorted.
async fn reached(pod: &Pod) -> Vec<String> {
    let status = pod.get("/v1/status").await.body;
    let cores = status["cores"].as_array().cloned().unwrap_or_default();
    let mut reached: Vec<_> = cores
        .iter()
        .filter(|core| core["connected"] == true)
        .filter_map(|core| core["address"].as_str().map(str::to_owned))
        .collect();
    reached.sort();
    reached
}

async fn until_reached(pod: &Pod, nodes: &[String]) {
    let mut nodes = nodes.to_vec();
    nodes.sort();
    pod.until(&format!("streams to {nodes:?}"), async || {
        (reached(pod).await == nodes).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_sidecar_with_one_address_finds_all_members_of_the_cluster() {
    let mut cluster = TestCluster::of(3).spare_node().spawn();
    let leader = cluster.leader().await;
    // The sidecar gets the address of a follower.
    let seed = leader % 3 + 1;
    let pod = cluster.pod().cores(&cluster.grpc(seed)).start().await;
    let nodes: Vec<_> = (1..=4).map(|place| cluster.grpc(place)).collect();
    until_reached(&pod, &nodes[..3]).await;
    let held = pod.take("held", "a").await;

    // A new node becomes the leader, and the first address of the sidecar is gone for good.
    cluster.start(4, &["--join", &cluster.grpc(leader)]);
    cluster
        .until("the applicant", async || {
            let cluster = cluster.status(leader).await?;
            (cluster["applicants"][0]["node"] == 4).then_some(())
        })
        .await;
    cluster.change(leader, "add", 4).await;
    cluster.change(leader, "promote", 4).await;
    until_reached(&pod, &nodes).await;
    cluster.change(leader, "transfer", 4).await;
    assert_eq!(cluster.leader_other_than(leader).await, 4);
    cluster.change(4, "remove", seed).await;
    cluster.kill(seed);

    let token = pod.take("next", "b").await["token"].as_u64();
    assert!(token.is_some());
    let renewed = pod
        .send(
            reqwest::Method::POST,
            "/v1/claims/held/renew",
            Some(json!({})),
        )
        .await;
    assert_eq!(
        (renewed.status, &renewed.body["token"]),
        (200, &held["token"])
    );

    // The sidecar also finds the leader after that.
    cluster.kill(4);
    cluster.leader_other_than(4).await;
    pod.take("last", "c").await;
    pod.release("held").await;
}

/// One address for all nodes, like a Kubernetes Service. Connections go to the current node and end when it changes.
async fn service(node: watch::Receiver<String>) -> (String, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a bound listener");
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((near, _)) = listener.accept().await {
            connections.spawn(forward(near, node.clone()));
        }
    });
    (address.to_string(), tasks)
}

async fn forward(mut near: TcpStream, mut node: watch::Receiver<String>) {
    let target = node.borrow_and_update().clone();
    if let Ok(mut far) = TcpStream::connect(target).await {
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
            _ = node.changed() => {}
        }
    }
}

#[tokio::test]
async fn a_sidecar_reaches_all_nodes_behind_a_shared_address() {
    let cluster = TestCluster::of(3).start().await;
    let [one, two, three] = [1, 2, 3].map(|place| cluster.grpc(place));
    let node = watch::Sender::new(one.clone());
    let (address, _tasks) = service(node.subscribe()).await;
    let pod = cluster.pod().cores(&address).start().await;
    until_reached(&pod, &[address.clone(), two.clone(), three.clone()]).await;
    node.send_replace(two.clone());
    // The sidecar now calls the first node by its own address.
    until_reached(&pod, &[address, one, two, three]).await;
    pod.take("held", "a").await;
}
