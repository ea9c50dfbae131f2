//! Members tell each other at which IP addresses they reach the others.
//!
//! Two nodes that restart one after the other may each get the other's old address from their name servers. Neither can then
//! check in with the other, and they would have no quorum when a rollout stops the third.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::{Mutex, MutexGuard};

use super::peer_client::PeerClient;
use sidelock_config::limits::PEER_ADDRESSES_MAX;
use sidelock_mutants::{self as mutants, Mutant};

/// The outcome of the last call to each member, by its `HOST:PORT`. A member whose host is an IP address is never reported.
#[derive(Default)]
pub(super) struct AddressExchange(Mutex<BTreeMap<String, LastCall>>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum LastCall {
    AnsweredAt(SocketAddr),
    Failed,
}

impl AddressExchange {
    /// `IP:PORT` of the members that answer this node.
    pub fn report(&self) -> BTreeMap<String, String> {
        let calls = self.0.lock();
        let answered = calls.iter().filter_map(|(address, call)| match call {
            LastCall::AnsweredAt(found) => Some((address.clone(), found.to_string())),
            LastCall::Failed => None,
        });
        answered.collect()
    }

    fn with_room(&self) -> MutexGuard<'_, BTreeMap<String, LastCall>> {
        let mut calls = self.0.lock();
        if calls.len() >= PEER_ADDRESSES_MAX {
            calls.clear();
        }
        calls
    }

    pub fn record_failure(&self, address: &str) {
        self.with_room()
            .insert(address.to_owned(), LastCall::Failed);
    }

    /// Uses the member's report only for members that do not answer: other nodes may be in another network.
    pub fn record_answer(
        &self,
        client: &PeerClient,
        address: &str,
        report: &BTreeMap<String, String>,
    ) {
        let mut calls = self.with_room();
        match client.socket_address(address) {
            Some(found) => calls.insert(address.to_owned(), LastCall::AnsweredAt(found)),
            None => calls.remove(address),
        };
        for (address, reported) in report {
            if calls.get(address) == Some(&LastCall::Failed)
                && let Ok(socket_address) = reported.parse()
                && !mutants::is_active(Mutant::ReportedAddressIgnored)
            {
                client.try_also(address, socket_address);
                // Another attempt before the next failure would disturb this one.
                calls.remove(address);
            }
        }
    }
}
