//! Polls another member for the leadership policy, and learns from it where the others are.

use std::collections::BTreeMap;
use std::pin::pin;

use tokio::time::timeout;

use super::address_exchange::AddressExchange;
use super::local_node::LocalNode;
use crate::leadership::runner::PollNetwork;
use crate::raft::network::Network;
use crate::raft_types::Member;
use sidelock_wire::v1;

pub struct PeerPoll {
    pub node: LocalNode,
    pub network: Network,
}

impl PollNetwork for PeerPoll {
    async fn poll(&self, id: u64, member: &Member) -> Option<v1::HealthReply> {
        let moved = self.node.peer_addresses().get(id);
        let address = moved.as_deref().unwrap_or(&member.grpc_address);
        let own_address = &self.node.config().grpc_address;
        let mut call = pin!(self.network.health(id, member, own_address));
        let reply = match timeout(self.node.config().timings.call_timeout(), &mut call).await {
            Ok(reply) => reply,
            Err(_elapsed) => {
                self.exchange().record_failure(address);
                call.await
            }
        };
        match reply.as_ref().and_then(|it| it.state.as_ref()) {
            Some(state) => {
                let (client, reported) = (self.node.peer_client(), &state.socket_addresses);
                self.exchange().record_answer(client, address, reported);
            }
            None => self.exchange().record_failure(address),
        }
        reply
    }

    fn socket_addresses(&self) -> BTreeMap<String, String> {
        self.exchange().report()
    }
}

impl PeerPoll {
    fn exchange(&self) -> &AddressExchange {
        self.node.address_exchange()
    }
}
