//! The address of each member: the one in the newest membership, or a newer one at which the member has answered.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// Addresses by Raft id. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct PeerAddresses(Arc<Mutex<AddressRecords>>);

#[derive(Debug, Default)]
struct AddressRecords {
    members: BTreeMap<u64, String>,
    /// Old and new address of members that have moved.
    moved: BTreeMap<u64, (String, String)>,
}

impl PeerAddresses {
    pub fn set_members(&self, members: Vec<(u64, String)>) {
        self.lock().members = members.into_iter().collect();
    }

    /// Records that a member answers at another address. This counts while the membership still has the old address.
    pub fn record_move(&self, id: u64, from: &str, to: &str) {
        let addresses = (from.to_owned(), to.to_owned());
        self.lock().moved.insert(id, addresses);
    }

    /// `HOST:PORT` of a member's gRPC server.
    pub fn get(&self, id: u64) -> Option<String> {
        let known = self.lock();
        let member = known.members.get(&id);
        let moved = known.moved.get(&id);
        let moved = moved.filter(|(from, _)| member.is_none_or(|member| member == from));
        moved.map(|(_, to)| to).or(member).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, AddressRecords> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moved_member_has_its_new_address_until_the_membership_changes() {
        let addresses = PeerAddresses::default();
        let set_member = |address: &str| addresses.set_members(vec![(1, address.to_owned())]);
        addresses.record_move(1, "old:1", "new:1");
        set_member("old:1");
        assert_eq!(addresses.get(1).as_deref(), Some("new:1"));
        set_member("newer:1");
        assert_eq!(addresses.get(1).as_deref(), Some("newer:1"));
        assert_eq!(addresses.get(2), None);
    }
}
