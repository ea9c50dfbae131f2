//! A new cluster starts its tokens above `--token-floor`.

use sidelock::core::storage::data_dir::Storage;
use sidelock::table::token_floor::OPERATOR_FLOOR_MAX;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::live_copy::copy_live_dir;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use super::operator::{run, single_node, succeed};
use super::restores::{assert_token_rises, backup, restore};

const FLOOR: u64 = 5_000_000_000;
const FLAG: [&str; 2] = ["--token-floor", "5000000000"];
const IS_ABOVE: &str = "tokens are above --token-floor";
const IS_BELOW: &str = "this cluster grants tokens below --token-floor";

/// Uses a new sidecar without delegations, so that the token comes from the leader's table.
async fn assert_next_token_rises(cluster: &TestCluster, newest: &mut u64) {
    let pod = cluster.pod().flags(&["--no-delegations"]).start().await;
    assert_token_rises(&pod, newest).await;
}

#[tokio::test]
async fn a_new_cluster_starts_above_its_floor_and_keeps_it_with_or_without_the_flag() {
    let mut cluster = TestCluster::of(3).prepare();
    (1..=3).for_each(|node| cluster.start_member(node, &FLAG));
    for node in 1..=3 {
        cluster.until_logged(node, IS_ABOVE).await;
    }
    // Only node 1 has built the first table. The others elect a leader from their copies, before any grant.
    (1..=3).for_each(|node| cluster.kill(node));
    cluster.start(2, &[]);
    cluster.start(3, &FLAG);
    cluster.leader().await;
    let mut newest = FLOOR;
    assert_next_token_rises(&cluster, &mut newest).await;
    assert!(newest < 2 * FLOOR, "{newest} does not follow the floor");

    cluster.start_member(1, &FLAG);
    cluster.until_ready().await;
    assert_next_token_rises(&cluster, &mut newest).await;
    for node in 1..=3 {
        assert_eq!(cluster.count_log_lines(node, IS_BELOW), 0);
    }
}

#[tokio::test]
async fn a_node_that_joins_without_the_flag_gets_the_floor() {
    let mut cluster = TestCluster::of(1).spare_node().prepare();
    cluster.start_member(1, &FLAG);
    cluster.leader().await;
    cluster.start_member(2, &[]);
    let has_applied = async || {
        let status = cluster.status(1).await?;
        (status["applicants"][0]["node"] == 2).then_some(())
    };
    cluster.until("the applicant", has_applied).await;
    cluster.change(1, "add", 2).await;
    cluster.until_answer(2, "/readyz", 200, "").await;
    cluster.kill(2);
    cluster.start_member(2, &FLAG);
    cluster.until_logged(2, IS_ABOVE).await;
}

#[tokio::test]
async fn nodes_form_no_cluster_until_they_agree_about_the_floor() {
    let mut cluster = TestCluster::of(3).prepare();
    cluster.start_member(1, &[]);
    (2..=3).for_each(|node| cluster.start_member(node, &FLAG));
    for node in 1..=3 {
        let words = "the same --token-floor, but with none and 5000000000";
        cluster.not_ready(node, words).await;
    }
    cluster.kill(1);
    cluster.start_member(1, &FLAG);
    cluster.leader().await;
    assert_next_token_rises(&cluster, &mut { FLOOR }).await;
}

/// Node 1 announces the cluster to the others before it stores the first table. All nodes crash in between.
#[tokio::test]
async fn a_creation_that_a_crash_interrupts_continues_with_the_floor() {
    let mut cluster = TestCluster::of(2).prepare();
    let copies = tempfile::tempdir().unwrap();
    let copy = |node: u16| copies.path().join(node.to_string());
    for node in 1..=2 {
        cluster.start_member(node, &FLAG);
        cluster.not_ready(node, "does not answer").await;
        cluster.kill(node);
        copy_live_dir(&cluster.data_dir(node), &copy(node));
    }
    (1..=2).for_each(|node| cluster.start_member(node, &FLAG));
    cluster.leader().await;
    (1..=2).for_each(|node| cluster.kill(node));
    let formed = copies.path().join("formed");
    copy_live_dir(&cluster.data_dir(2), &formed);
    let identity = Storage::open(&formed).unwrap().identity();
    assert!(identity.cluster_id.is_some());
    let announced = Storage::open(&copy(2)).unwrap();
    announced.set_identity(identity).await.unwrap();
    (1..=2).for_each(|node| copy_live_dir(&copy(node), &cluster.data_dir(node)));

    cluster.start_member(1, &[]);
    cluster.start_member(2, &FLAG);
    cluster.not_ready(1, "the same --token-floor").await;
    cluster.kill(1);
    cluster.start_member(1, &FLAG);
    cluster.leader().await;
    assert_next_token_rises(&cluster, &mut { FLOOR }).await;
}

#[tokio::test]
async fn an_existing_cluster_reports_a_floor_above_its_tokens_and_a_restore_raises_them() {
    let mut cluster = single_node().await;
    cluster.kill(1);
    cluster.start_member(1, &FLAG);
    cluster.until_logged(1, IS_BELOW).await;
    cluster.leader().await;
    assert_next_token_rises(&cluster, &mut 0).await;

    let file = backup(&cluster);
    restore(&mut cluster, &file, &FLAG).await;
    cluster.until_logged(1, IS_ABOVE).await;
    assert_next_token_rises(&cluster, &mut { FLOOR }).await;
}

#[tokio::test]
async fn restores_stay_above_a_floor_that_is_ahead_of_the_clock() {
    let floor = OPERATOR_FLOOR_MAX.to_string();
    let flag = ["--token-floor", &floor];
    let mut cluster = TestCluster::of(1).prepare();
    cluster.start_member(1, &flag);
    cluster.until_logged(1, IS_ABOVE).await;
    // The backup gets the lead from the disk.
    cluster.kill(1);
    cluster.start(1, &[]);
    cluster.leader().await;
    let (file, mut newest) = (backup(&cluster), OPERATOR_FLOOR_MAX);
    assert_next_token_rises(&cluster, &mut newest).await;
    for flags in [&[][..], &flag] {
        restore(&mut cluster, &file, flags).await;
        assert_next_token_rises(&cluster, &mut newest).await;
    }
    assert_eq!(cluster.count_log_lines(1, "ahead of the clock"), 0);
}

#[tokio::test]
async fn the_floor_of_the_first_cluster_moves_with_its_slots() {
    let [main, late] = [(); 2].map(|()| TestCluster::of(1).flags(&FLAG).spawn());
    let eu = single_node().await;
    tokio::join!(main.leader(), late.leader());
    succeed(&main, 1, &["fleet", "add", &format!("eu={}", eu.http(1))]);
    succeed(&main, 1, &["fleet", "move", "{eu}", "--to", "eu"]);
    assert_next_token_rises(&eu, &mut { FLOOR }).await;

    let (code, text) = run(&main, 1, &["fleet", "add", &format!("us={}", late.http(1))]);
    assert_ne!(code, Some(0), "{text}");
    assert!(text.contains("created with --token-floor"), "{text}");
}

#[test]
fn a_floor_past_the_limit_is_refused() {
    let cluster = TestCluster::of(1).prepare();
    for floor in [&(OPERATOR_FLOOR_MAX + 1).to_string(), "1e9", "-1"] {
        let flag = format!("--token-floor={floor}");
        let mut command = cluster.member_command(1, &[&flag]);
        let output = command.output_in_time().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{floor}");
        assert!(text.contains("--token-floor"), "{text}");
    }
}
