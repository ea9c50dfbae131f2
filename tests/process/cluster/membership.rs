//! Nodes are added, promoted, replaced and removed.

use serde_json::json;
use sidelock_testkit::cluster::node_api::MemberInfo;
use sidelock_testkit::cluster::test_cluster::TestCluster;

fn voter(node: u64, incarnation: u64) -> MemberInfo {
    MemberInfo {
        node,
        incarnation,
        voter: true,
    }
}

#[tokio::test]
async fn a_new_node_is_added_promoted_led_by_and_removed() {
    let mut cluster = TestCluster::of(3).spare_node().spawn();
    let leader = cluster.leader().await;
    let (status, problem) = cluster
        .post(leader, "/v1/cluster/add", &json!({ "node": 4 }))
        .await;
    assert_eq!(
        (status, &problem["code"]),
        (404, &json!("not-found")),
        "it has not asked yet"
    );

    let join = cluster.grpc(1);
    cluster.start(4, &["--join", &join]);
    cluster
        .until("the applicant", async || {
            let status = cluster.status(leader).await?;
            (status["applicants"][0]["node"] == 4).then_some(())
        })
        .await;
    let first_disk = cluster.status(leader).await.unwrap()["applicants"][0]["disk"].clone();
    cluster.change(leader, "add", 4).await;
    assert!(cluster.members(leader).await.contains(&MemberInfo {
        node: 4,
        incarnation: 1,
        voter: false
    }));
    cluster.change(leader, "add", 4).await;

    cluster.change(leader, "promote", 4).await;
    assert!(cluster.members(leader).await.contains(&voter(4, 1)));
    cluster.change(leader, "transfer", 4).await;
    assert_eq!(cluster.leader_other_than(leader).await, 4);

    // To remove the leader, it transfers its leadership, and the new leader removes it.
    cluster.change(4, "remove", 4).await;
    let next = cluster.leader_other_than(4).await;
    cluster
        .until("three members", async || {
            let members = cluster.members(next).await;
            (members == [voter(1, 1), voter(2, 1), voter(3, 1)]).then_some(())
        })
        .await;
    assert!(cluster.commits(next).await);

    // The removed node logs it once and leaves the others alone, also after a restart.
    let term = cluster.status(next).await.expect("it answers")["term"].clone();
    cluster.not_ready(4, "was removed from the cluster").await;
    cluster
        .until_logged(4, "was removed from the cluster")
        .await;
    assert_eq!(
        cluster.count_log_lines(4, "was removed from the cluster"),
        1
    );
    cluster.kill(4);
    cluster.start(4, &[]);
    cluster.not_ready(4, "was removed from the cluster").await;
    assert!(cluster.members(4).await.is_empty());
    let now = cluster.status(next).await.expect("it answers");
    assert_eq!(now["term"], term, "nobody stood for election");

    // Another disk with the same node id gets another Raft id.
    cluster.kill(4);
    cluster.wipe(4);
    cluster.start(4, &["--join", &join]);
    cluster
        .until("the new applicant", async || {
            // The request of the first disk is remembered for some seconds.
            let applicant = &cluster.status(next).await?["applicants"][0];
            (applicant["node"] == 4 && applicant["disk"] != first_disk).then_some(())
        })
        .await;
    cluster.change(next, "add", 4).await;
    let again = MemberInfo {
        node: 4,
        incarnation: 2,
        voter: false,
    };
    assert!(cluster.members(next).await.contains(&again));
}

#[tokio::test]
async fn a_wiped_disk_neither_votes_nor_stores_until_it_is_replaced() {
    let mut cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    let wiped = if leader == 3 { 2 } else { 3 };
    cluster.kill(wiped);
    cluster.wipe(wiped);
    let peers = cluster.peers();
    cluster.start(wiped, &["--peers", &peers]);
    cluster
        .until("the applicant", async || {
            let status = cluster.status(leader).await?;
            (status["applicants"][0]["node"] == wiped).then_some(())
        })
        .await;

    // If it voted, the other follower would get a majority.
    let other = 6 - leader - wiped;
    cluster.kill(leader);
    cluster
        .until("the lone node to miss its leader", async || {
            let (status, _) = cluster.get(other, "/readyz").await?;
            (status == 503).then_some(())
        })
        .await;
    let (status, _) = cluster.get(wiped, "/readyz").await.expect("it answers");
    assert_eq!(status, 503);
    assert!(!cluster.commits(other).await, "one of three is no quorum");
    assert!(cluster.members(wiped).await.is_empty(), "it stores nothing");

    cluster.start(leader, &[]);
    let now = cluster.leader().await;
    cluster
        .until("the applicant again", async || {
            let status = cluster.status(now).await?;
            (status["applicants"][0]["node"] == wiped).then_some(())
        })
        .await;
    cluster.change(now, "replace", wiped).await;
    assert_eq!(
        cluster.status(now).await.unwrap()["applicants"].get(0),
        None
    );
    let members = cluster.members(now).await;
    assert_eq!(members.len(), 3, "{members:?}");
    assert!(members.contains(&voter(wiped.into(), 2)), "{members:?}");
    cluster
        .until("readiness", async || {
            cluster
                .get(wiped, "/readyz")
                .await
                .filter(|(status, _)| *status == 200)
        })
        .await;

    // Now it votes, so the cluster survives the loss of another node.
    cluster.kill(other);
    let leader = cluster.leader().await;
    cluster
        .until("a commit", async || {
            cluster.commits(leader).await.then_some(())
        })
        .await;
}

#[tokio::test]
async fn a_change_that_would_lose_the_quorum_is_refused() {
    let mut cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    let (dead, alive) = match leader {
        1 => (2, 3),
        2 => (1, 3),
        _ => (1, 2),
    };
    cluster.kill(dead);
    let refused = cluster
        .until("the refusal", async || {
            let answer = cluster
                .post(leader, "/v1/cluster/transfer", &json!({ "node": dead }))
                .await;
            (answer.0 == 409).then_some(answer.1)
        })
        .await;
    assert_eq!(refused["code"], "membership-conflict");
    let (status, problem) = cluster
        .post(leader, "/v1/cluster/remove", &json!({ "node": alive }))
        .await;
    assert_eq!(
        (status, &problem["code"]),
        (409, &json!("membership-conflict")),
        "{problem}"
    );
    cluster.change(leader, "remove", dead).await;
    assert_eq!(cluster.members(leader).await.len(), 2);
}

#[tokio::test]
async fn a_node_that_has_only_just_stopped_does_not_count_for_a_removal() {
    let mut cluster = TestCluster::of(3).start_ready().await;
    let leader = cluster.leader().await;
    let (stopped, healthy) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(stopped);
    let body = json!({ "node": healthy });
    let refusal = async || {
        let (status, problem) = cluster.post(leader, "/v1/cluster/remove", &body).await;
        assert_ne!(status, 200, "{problem}");
        (status == 409).then_some(problem)
    };
    let problem = cluster.until("the refusal", refusal).await;
    assert!(problem.to_string().contains("only 1 answer"), "{problem}");
    assert_eq!(cluster.members(leader).await.len(), 3);
}

#[tokio::test]
async fn finalize_needs_all_nodes() {
    let mut cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    let version = cluster
        .until(
            "a new cluster to get the newest table version",
            async || {
                let status = cluster.status(leader).await?;
                status["table_version"]
                    .as_u64()
                    .filter(|version| *version > 0)
            },
        )
        .await;

    let away = leader % 3 + 1;
    cluster.kill(away);
    let (status, problem) = cluster
        .post(leader, "/v1/cluster/finalize", &json!({}))
        .await;
    let detail = problem["detail"].as_str().unwrap_or_default();
    assert_eq!(status, 409, "{problem}");
    assert!(
        detail.contains(&format!("node {away} does not answer")),
        "{detail}"
    );

    cluster.start(away, &[]);
    let body = cluster
        .until("all nodes to answer", async || {
            let (status, body) = cluster
                .post(leader, "/v1/cluster/finalize", &json!({}))
                .await;
            (status == 200).then_some(body)
        })
        .await;
    assert_eq!(body["table_version"], version, "repeating changes nothing");
    assert_eq!(body["finalize_due"], false);
    for member in body["members"].as_array().expect("a list") {
        assert_eq!(member["version"], env!("CARGO_PKG_VERSION"), "{member}");
    }
}

#[tokio::test]
async fn a_preferred_node_gets_the_leadership_once_it_has_caught_up() {
    let mut cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    let preferred = leader % 3 + 1;
    assert!(cluster.stop(preferred).await);
    cluster.start(preferred, &["--prefer-leader"]);
    cluster
        .until("the preferred leader", async || {
            (cluster.leader().await == preferred).then_some(())
        })
        .await;
}
