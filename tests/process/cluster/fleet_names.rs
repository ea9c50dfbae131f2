//! The name of the first cluster of a fleet.

use sidelock_testkit::cluster::test_cluster::TestCluster;

use super::operator::{single_node, succeed};

#[tokio::test]
async fn the_first_cluster_gets_the_name_that_its_nodes_or_the_command_state() {
    for (options, expected) in [(&[][..], "us-1"), (&["--own-name", "other"], "other")] {
        let first = TestCluster::of(1).flags(&["--fleet-name", "us-1"]).spawn();
        let ((), eu) = tokio::join!(first.until_finalized(), single_node());
        let added = format!("eu={}", eu.http(1));
        succeed(&first, 1, &[&["fleet", "add", &added], options].concat());
        let (_, fleet) = first.get(1, "/v1/fleet").await.expect("it answers");
        assert_eq!(fleet["name"], expected);
        let status = succeed(&first, 1, &["fleet", "status"]);
        let is_warned = status.contains("runs with --fleet-name us-1");
        assert_eq!(is_warned, expected != "us-1", "{status}");
    }
}
