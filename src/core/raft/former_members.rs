//! Remembers the nodes that poll this one as a member of their cluster, although it runs no Raft group. To a node with an empty
//! disk, such a call proves that it has lost its data.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::raft_types::node_id_of;
use sidelock_config::limits::PEER_ADDRESSES_MAX;
use sidelock_wire::v1;

/// A DNS name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;

/// Clones share the callers. They are never forgotten: a cluster that has become silent may still grant locks.
#[derive(Debug, Clone, Default)]
pub struct FormerMembers {
    own_node_id: u16,
    addresses: Arc<Mutex<BTreeMap<u16, String>>>,
}

impl FormerMembers {
    pub fn new(own_node_id: u16) -> Self {
        Self {
            own_node_id,
            addresses: Arc::default(),
        }
    }

    pub(super) fn record(&self, poll: &v1::HealthRequest) {
        let mut addresses = self.addresses.lock();
        if let Some(route) = &poll.route
            && node_id_of(route.to) == self.own_node_id
            && addresses.len() < PEER_ADDRESSES_MAX
            && poll.caller_address.len() <= ADDRESS_BYTES_MAX
        {
            addresses.insert(node_id_of(route.from), poll.caller_address.clone());
        }
    }

    /// `HOST:PORT` by node id. The address of a node before 0.6.0 is empty.
    pub fn addresses(&self) -> BTreeMap<u16, String> {
        self.addresses.lock().clone()
    }
}
