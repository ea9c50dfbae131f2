//! Real nodes start from the directories of a release, and answer as that release did.

use std::net::TcpListener;

use serde_json::{Value, json};
use sidelock::core::backup::reader::BackupReader;
use sidelock::core::raft_types::raft_id;
use sidelock::wire::v1;
use sidelock::wire::v1::raft_client::RaftClient;
use sidelock_testkit::cluster::binary;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;
use sidelock_testkit::environment::clean_command;

use crate::fixture::{self, Fixture, NODES};

/// Fields that depend on the moment, or whose wording may change.
const UNSTABLE: [&str; 4] = ["age_ms", "sidelock_mode", "time", "sentence"];

/// Newer releases may add fields.
fn assert_contains(found: &Value, expected: &Value, place: &str) {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            // If no sidecar has measured a hold, the node's clock does.
            let is_estimate = |name: &str| name == "held_ms" && expected["waited_ms"].is_null();
            for (name, field) in fields {
                if !UNSTABLE.contains(&name.as_str()) && !is_estimate(name) {
                    assert_contains(&found[name], field, &format!("{place}.{name}"));
                }
            }
        }
        (Value::Array(found), Value::Array(items)) if found.len() == items.len() => {
            for (found, item) in found.iter().zip(items) {
                assert_contains(found, item, place);
            }
        }
        // The recorded leases last for half an hour or an hour, and run on during the test.
        (Value::Number(_), Value::Number(_)) if place.ends_with(".expires_in_ms") => {
            let [found, expected] = [found, expected].map(|it| it.as_u64().expect("is a time"));
            assert!(
                found.abs_diff(expected) < 300_000,
                "{place}: {found}, not {expected}"
            );
        }
        _ => assert_eq!(found, expected, "{place}"),
    }
}

async fn assert_same_answers(cluster: &TestCluster, fixture: &Fixture, node: u16) {
    let get = async |path: &str| {
        let answer = async || {
            cluster
                .get(node, &format!("{path}?consistency=cached"))
                .await
                .filter(|it| it.0 == 200)
        };
        cluster.until(path, answer).await.1
    };
    let last = "/v1/locks/late%2Fdelegated";
    let revision = &fixture.expected["answers"][last]["revision"];
    let last_grant = async || (get(last).await["revision"] == *revision).then_some(());
    cluster.until("the whole log", last_grant).await;
    for (path, expected) in fixture.expected["answers"].as_object().expect("is a map") {
        assert_contains(&get(path).await, expected, &format!("node {node}: {path}"));
    }
    let members = cluster.members(node).await;
    let members: Vec<_> = members.iter().map(|it| (it.node, it.voter)).collect();
    assert_eq!(members, NODES.map(|node| (u64::from(node), true)));
}

/// Whether node 2 refuses a Raft message as releases send it.
async fn refuses_old_nodes(cluster: &TestCluster, fixture: &Fixture) -> bool {
    let route = Some(v1::Route {
        cluster_id: fixture.expected["cluster_id"]
            .as_str()
            .expect("is text")
            .into(),
        reads_migrated: false,
        from: raft_id(3, 1),
        to: raft_id(2, 1),
    });
    let client = RaftClient::connect(format!("http://{}", cluster.grpc(2))).await;
    let reply = in_time(
        client
            .expect("connects")
            .read_index(v1::ReadIndexRequest { route }),
    )
    .await;
    reply.is_err_and(|status| status.message().contains("upgrade all other nodes"))
}

async fn cluster_continues(name: &str) {
    let fixture = Fixture::unpack(name);
    let port = fixture.expected["port"].as_u64().expect("is a number") as u16;
    let unstarted = TestCluster::of(4)
        .places(&|node, place| {
            place.grpc.set_port(port + node);
            place.http.set_port(port + 10 + node);
        })
        .prepare();
    // The addresses are part of the data, so test runs on one machine take turns.
    let _turn = unstarted
        .until("the ports", async || {
            TcpListener::bind(("127.0.0.1", port)).ok()
        })
        .await;
    let mut cluster = unstarted;
    for node in NODES {
        std::fs::rename(fixture.data_dir(node), cluster.data_dir(node)).expect("is moved");
        cluster.start(node, &[]);
    }
    cluster.leader().await;
    for node in NODES {
        assert_same_answers(&cluster, &fixture, node).await;
    }
    assert_eq!(
        refuses_old_nodes(&cluster, &fixture).await,
        name.starts_with("30decd0")
    );

    let backup = fixture.path("new-backup");
    let url = cluster.url(cluster.leader().await, "");
    let written = clean_command(binary::path())
        .args(["backup", "--core-url", &url, "--out"])
        .arg(&backup)
        .output_in_time();
    assert!(
        written.as_ref().is_ok_and(|it| it.status.success()),
        "{written:?}"
    );
    let (table, _) = BackupReader::open(&backup)
        .and_then(BackupReader::finish)
        .expect("is valid");
    fixture.assert_content(&table);

    let pod = cluster.pod().start().await;
    assert!(pod.take("new", "late/broken").await["token"].as_u64() > Some(fixture.last_token()));
    let refused = pod.put("refused", json!({ "lock": "late/queue" })).await;
    assert_eq!(refused.body["code"], "lock-held", "{refused:?}");

    let leader = cluster.leader().await;
    let is_unfinalized = async || cluster.metric(leader, "sidelock_upgrade_unfinalized").await;
    let is_old = table.counters().table_version < sidelock::table::version::NEWEST;
    assert_eq!(is_unfinalized().await, Some(f64::from(is_old)));
    let finalize = async || {
        let (status, _) = cluster
            .post(leader, "/v1/cluster/finalize", &json!({}))
            .await;
        (status == 200 && is_unfinalized().await == Some(0.0)).then_some(())
    };
    cluster.until("a finalized upgrade", finalize).await;
}

#[tokio::test]
async fn a_cluster_of_30decd0_continues() {
    cluster_continues("30decd0").await;
}

#[tokio::test]
async fn a_cluster_of_30decd0_with_snapshots_continues() {
    cluster_continues("30decd0-snapshot").await;
}

#[tokio::test]
async fn a_cluster_of_7d63024_continues() {
    cluster_continues("7d63024").await;
}

#[tokio::test]
async fn a_cluster_of_each_release_continues() {
    for name in fixture::releases() {
        println!("release {name}");
        cluster_continues(name).await;
    }
}
