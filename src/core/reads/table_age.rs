//! How old the table of this node can be. Each node asks the leader regularly for its read index. Once the node has applied
//! the log up to there, its table contains everything that was acknowledged before the question. See section 6.4 of Diego
//! Ongaro's thesis, "Consensus: Bridging Theory and Practice".

use std::time::Duration;

use tokio::time::timeout;

use super::table_reader::TableReader;
use crate::raft::group::RaftGroup;
use crate::raft::network::Network;
use sidelock_platform::clock::SharedClock;

const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the age of the table known. Never ends.
pub async fn track(
    group: &RaftGroup,
    reader: &TableReader,
    network: &Network,
    clock: &SharedClock,
) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        // On the leader, this is enough.
        if reader.ensure_linearizable().await.is_ok() {
            continue;
        }
        let asked_at = clock.now();
        let Some((leader, member)) = group.leadership().borrow().leader.clone() else {
            continue;
        };
        let index = timeout(
            group.timings().read_timeout(),
            network.read_index(leader, &member),
        )
        .await;
        let Ok(Ok(index)) = index else {
            continue;
        };
        if group.wait_until_applied(index).await.is_ok() {
            reader.record_complete(asked_at);
        }
    }
}
