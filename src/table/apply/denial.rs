//! Ends the waits of a session that has lost its right to their locks. The leader knows the rights; the table does not.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::claim::LockRequest;
use crate::id::{ClaimRef, LockName};
use crate::reply::Refusal;
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::Table;
use sidelock_mutants::{self as mutants, Mutant};

/// A claim through which a session can get a lock without a further request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantSource {
    pub claim: ClaimRef,
    pub locks: Arc<[LockRequest]>,
    /// Otherwise the claim waits, for its locks or for consent.
    pub is_delegation: bool,
}

impl Table {
    /// The next `count` of them in the session of `after`. Holders cost nothing, however many there are.
    pub fn grant_sources_after(&self, after: ClaimRef, count: usize) -> Vec<GrantSource> {
        let (_, last) = ClaimRef::range_of(after.session);
        let range = (Bound::Excluded(after), Bound::Included(last));
        let delegations = self.delegation_states.range(range).map(|(claim, _)| claim);
        let waiters = self.waiting_claims.range(range).take(count);
        let live = waiters.chain(delegations.take(count));
        let live = live.filter_map(|claim| Some((*claim, self.claim(*claim)?.locks.clone())));
        let pending = self.pending_consents.range(range).take(count);
        let pending = pending.map(|(claim, it)| (*claim, it.take.acquire.locks.as_slice().into()));
        let sorted: BTreeMap<ClaimRef, Arc<[LockRequest]>> = live.chain(pending).collect();
        let sources = sorted.into_iter().map(|(claim, locks)| GrantSource {
            claim,
            locks,
            is_delegation: self.is_delegated(claim),
        });
        sources.take(count).collect()
    }

    pub(crate) fn deny_waiter(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        lock: &LockName,
    ) {
        let refusal = Refusal::Denied { lock: lock.clone() };
        let ends_holder =
            mutants::is_active(Mutant::DenialEndsHolder) && self.claim(claim).is_some();
        match self.waiting_claims.contains(&claim) || ends_holder {
            true => self.end_refused_waiter(context, claim, refusal),
            false => self.end_consent(context, claim, Some(refusal)),
        }
    }
}
