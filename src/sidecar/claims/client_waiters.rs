//! Finds the claims with which one client waits for one lock.

use std::collections::BTreeSet;

use crate::ids::ClaimKey;
use crate::service::{ClaimRequest, ClientNumber};
use sidelock_table::id::LockName;

/// The live claims with a [`ClaimRequest::client`] that may have to wait.
#[derive(Debug, Default)]
pub(super) struct ClientWaiters(BTreeSet<(ClientNumber, LockName, ClaimKey)>);

impl ClientWaiters {
    pub(super) fn insert(&mut self, key: ClaimKey, request: &ClaimRequest) {
        if request.queue || !request.wait.is_zero() {
            self.0.extend(entries(request, key));
        }
    }

    pub(super) fn remove(&mut self, key: ClaimKey, request: &ClaimRequest) {
        entries(request, key).for_each(|it| _ = self.0.remove(&it));
    }

    /// The claims that have the client and the first lock of this request, oldest first. Some may hold by now.
    pub(super) fn with_same_client_and_lock(
        &self,
        request: &ClaimRequest,
    ) -> impl Iterator<Item = ClaimKey> {
        let range = entries(request, ClaimKey(0))
            .zip(entries(request, ClaimKey(u64::MAX)))
            .next();
        let found = range
            .into_iter()
            .flat_map(|(first, last)| self.0.range(first..=last));
        found.map(|it| it.2)
    }

    /// Takes the claims that have the client and one of the locks of this request. Some may hold by now.
    pub(super) fn take_with_same_client_and_lock(
        &mut self,
        request: &ClaimRequest,
    ) -> BTreeSet<ClaimKey> {
        let mut keys = BTreeSet::new();
        for (first, last) in entries(request, ClaimKey(0)).zip(entries(request, ClaimKey(u64::MAX)))
        {
            keys.extend(self.0.extract_if(first..=last, |_| true).map(|it| it.2));
        }
        keys
    }
}

fn entries(
    request: &ClaimRequest,
    key: ClaimKey,
) -> impl Iterator<Item = (ClientNumber, LockName, ClaimKey)> {
    (request.locks.iter()).map_while(move |lock| Some((request.client?, lock.name.clone(), key)))
}
