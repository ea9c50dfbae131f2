//! No node serves without the access rules, and no node takes a crash for a disk that has gone back.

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
