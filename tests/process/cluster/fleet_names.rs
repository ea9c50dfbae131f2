//! The name of the first cluster of a fleet.

use sidelock::table::version::NEWEST;

use super::operator::{single_node, succeed};
use super::test_cluster::TestCluster;

#[tokio::test]
async fn the_first_cluster_gets_the_name_that_its_nodes_or_the_command_state() {
    for (options, expected) in [(&[][..], "us-1"), (&["--own-name", "other"], "other")] {
        let mut first = TestCluster::new(1);
        first.start(1, &["--peers", &first.peers(1), "--fleet-name", "us-1"]);
        let is_finalized =
            async || (first.status(1).await?["table_version"] == NEWEST).then_some(());
        let ((), eu) = tokio::join!(first.until("a table version", is_finalized), single_node());
        let added = format!("eu={}", eu.http(1));
        succeed(&first, 1, &[&["fleet", "add", &added], options].concat());
        let (_, fleet) = first.get(1, "/v1/fleet").await.expect("it answers");
        assert_eq!(fleet["name"], expected);
        let status = succeed(&first, 1, &["fleet", "status"]);
        let is_warned = status.contains("runs with --fleet-name us-1");
        assert_eq!(is_warned, expected != "us-1", "{status}");
    }
}
