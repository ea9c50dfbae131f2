//! No node serves without the access rules, and no node takes a crash for a disk that has gone back.

use openraft::async_runtime::WatchReceiver as _;

use crate::node::Node;
use crate::node_settings::Rules;

pub fn check(node: &Node) -> Result<(), String> {
    let Some(running) = node.running() else {
        return Ok(());
    };
    let broken = if node.serves() && node.settings.rules() == Rules::Missing {
        "serves without the access rules"
    } else if running.group.has_diverged() {
        "has committed other entries than another node"
    } else if running.group.traffic().lost_log_count() > 0 {
        "has a follower that has lost confirmed entries"
    } else {
        return Ok(());
    };
    Err(format!("node {} {broken}", node.id()))
}

/// Zero unless the node serves.
pub fn entries_in_flight(node: &Node) -> u64 {
    let Some(running) = node.running().filter(|_| node.serves()) else {
        return 0;
    };
    let last = running
        .group
        .raft()
        .metrics()
        .borrow_watched()
        .last_log_index;
    let committed = running.group.last_commit().map_or(0, |it| it.index);
    last.unwrap_or(0).saturating_sub(committed)
}
