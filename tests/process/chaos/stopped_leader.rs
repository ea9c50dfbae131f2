//! A leader that was paused for longer than every lease. When it continues, it must not end sessions that were renewed
//! meanwhile.

use std::time::Duration;

use rustix::process::Signal;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use crate::held::Held;

const CLAIMS: usize = 30;
const STOPPED: Duration = Duration::from_secs(10);
/// Time for the old leader to do its overdue work, if it wrongly did any.
const AWAKE: Duration = Duration::from_secs(3);

#[tokio::test]
#[ignore = "slow: a leader is stopped for 10 s"]
async fn a_leader_that_was_paused_ends_no_renewed_session() {
    let cluster = TestCluster::of(3).start().await;
    let pod = cluster.pod().flags(&["--session-ttl", "4s"]).start().await;
    let held = Held::take(&pod, CLAIMS).await;
    let leader = cluster.leader().await;
    let term = cluster.term_above(leader, 0).await;
    cluster.signal(leader, Signal::STOP);
    tokio::time::sleep(STOPPED).await;
    let next = cluster.leader_other_than(leader).await;
    cluster.signal(leader, Signal::CONT);
    cluster.term_above(leader, term).await;
    tokio::time::sleep(AWAKE).await;
    held.check(&pod).await;
    // The cluster continues with all three nodes.
    cluster.until_reachable(next, leader, true).await;
    pod.take("after", "lock-after").await;
}
