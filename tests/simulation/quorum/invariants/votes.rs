//! A node leads only in a term that it would still know after a crash. Otherwise it could lead twice in one term.

use openraft::async_runtime::WatchReceiver as _;
use prost::Message;
use sidelock::core::storage::keys;
use sidelock::platform::storage_engine::Keyspace;
use sidelock::wire::v1;

use crate::node::Node;

pub fn check(node: &Node) -> Result<(), String> {
    let Some(running) = node.running() else {
        return Ok(());
    };
    let metrics = running.group.raft().server_metrics();
    let metrics = metrics.borrow_watched();
    if !metrics.state.is_leader() {
        return Ok(());
    }
    let stored = node.disk.durable_value(Keyspace::Meta, &keys::vote());
    let durable = stored.map_or(0, |value| {
        let message = keys::decode_value(&keys::vote(), &value).expect("an intact vote");
        v1::Vote::decode(message).expect("a vote").term
    });
    match metrics.vote.leader_id.term {
        term if term <= durable => Ok(()),
        term => Err(format!(
            "node {} leads in term {term}, but its disk has term {durable}",
            node.id()
        )),
    }
}
