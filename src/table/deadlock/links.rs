//! Keeps the [`Link`] of each waiter and the set of nested owners up to date, for `cycle_filter.rs`.

use crate::collections::lock_queue::Link;
use crate::id::ClaimRef;
use crate::state::lock_table::{OwnerClaim, OwnerKey, Table};

impl Table {
    /// For a waiter, [`Self::link_waiter`] or its grant must follow.
    pub(crate) fn insert_owner_claim(&mut self, entry: OwnerClaim) {
        let holder = entry.is_holding.then(|| entry.owner.clone());
        self.claims_by_owner.insert(entry);
        if let Some(owner) = holder {
            self.update_links(&owner);
        }
    }

    pub(crate) fn remove_owner_claim(&mut self, entry: &OwnerClaim) {
        self.claims_by_owner.remove(entry);
        if self.nested_owners.contains(&entry.owner) {
            self.update_links(&entry.owner);
        }
    }

    /// Sets the link of a claim that has entered its queues, or has got another owner.
    pub(crate) fn link_waiter(&mut self, waiter: ClaimRef) {
        let link = self.update_links(&self.owner_of(waiter));
        self.set_link(waiter, link);
    }

    /// Returns the link of the owner's waiters. With more than two waiters, one claim more or less changes no link.
    fn update_links(&mut self, owner: &OwnerKey) -> Link {
        if self.waiting_claims.is_empty() {
            self.nested_owners.clear();
            return Link::None;
        }
        let waiters = {
            let mut waiting = self.claims_of_owner(owner, false);
            [waiting.next(), waiting.next()]
        };
        let link = match waiters {
            [_, Some(_)] => Link::Waits,
            [Some(_), None] if self.claims_of_owner(owner, true).next().is_some() => Link::Holds,
            _ => Link::None,
        };
        match link {
            Link::None => self.nested_owners.remove(owner),
            Link::Holds | Link::Waits => self.nested_owners.insert(owner.clone()),
        };
        for waiter in waiters.into_iter().flatten() {
            self.set_link(waiter, link);
        }
        link
    }

    fn set_link(&mut self, waiter: ClaimRef, of_owner: Link) {
        let claim = self.claims.get(&waiter);
        let Some((claim, position)) = claim.and_then(|it| Some((it, it.position()?))) else {
            return;
        };
        let link = if claim.locks.len() > 1 {
            Link::Waits
        } else {
            of_owner
        };
        for request in claim.locks.iter() {
            if let Some(lock) = self.locks.get_mut(&request.name) {
                lock.queue.set_link(position, link);
            }
        }
    }
}
