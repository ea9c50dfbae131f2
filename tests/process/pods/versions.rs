//! Operators see which release each sidecar runs.

use sidelock::config::releases::CURRENT;
use sidelock_testkit::cluster::test_cluster::TestCluster;

#[tokio::test]
async fn each_new_leader_learns_the_version_of_a_sidecar() {
    let mut cluster = TestCluster::of(3).start().await;
    let pod = cluster.pod().start().await;
    let series = format!("sidelock_sidecars{{version=\"{CURRENT}\"}}");
    for _ in 0..2 {
        let reported = cluster.until("the sidecar's version", async || {
            let leader = cluster.leader().await;
            let sessions = pod.get("/v1/sessions").await.body;
            let is_listed = sessions["items"][0]["sidecar_version"] == CURRENT;
            (is_listed && cluster.metric(leader, &series).await == Some(1.0)).then_some(leader)
        });
        let leader = reported.await;
        cluster.kill(leader);
    }
}
