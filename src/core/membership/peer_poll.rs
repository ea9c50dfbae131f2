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
        let mut call = pin!(self.call(id, member, address));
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
    /// Fallback for 0.3.0: its nodes report their state in a second call. So does a node that has not measured anything yet.
    async fn call(&self, id: u64, member: &Member, address: &str) -> Option<v1::HealthReply> {
        let reply = self.network.health(id, member).await?;
        if reply.state.is_some() {
            return Some(reply);
        }
        let identity = self.node.peer_client().identify(address).await.ok();
        let identity = identity.filter(|it| it.raft_id == id)?;
        Some(v1::HealthReply {
            can_lead: (reply.can_lead || reply.disk.is_none()) && identity.cannot_lead.is_empty(),
            state: Some(v1::MemberState {
                prefers_leading: identity.prefers_leading,
                settings: identity.settings,
                socket_addresses: identity.socket_addresses,
                ..v1::MemberState::default()
            }),
            ..reply
        })
    }

    fn exchange(&self) -> &AddressExchange {
        self.node.address_exchange()
    }
}
