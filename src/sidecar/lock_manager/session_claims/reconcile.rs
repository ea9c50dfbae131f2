//! Compares this sidecar's claims with the list that the cluster sends when a stream attaches.

use std::collections::BTreeMap;

use crate::claim_state::end_cause;
use crate::claims::claim::{Claim, ClaimPhase};
use crate::claims::parts::placement::Placement;
use crate::ids::{ClaimKey, LocalLockId};
use crate::lock_manager::step::Step;
use crate::recovery::record::LatestTokens;
use crate::recovery::resume::InheritedState;
use crate::session::operation_queue::RequestTarget;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::claim::EndCause;
use sidelock_table::id::{Revision, Seq};
use sidelock_table::reply::Grant;
use sidelock_table::views::session_snapshot::{ClaimSnapshot, SessionSnapshot};

impl Step<'_> {
    /// The session continues on a new stream. Events may have been lost in between.
    pub fn reconcile_claims(&mut self, snapshot: &SessionSnapshot) {
        for (seq, key) in self.claims.keys_by_seq() {
            // The sidecar's data about the claim may be newer than the list.
            let is_older =
                |claim: &Claim| claim.placement.revision() < snapshot.revision.max(Revision(1));
            if !self.claims.is(key, is_older) {
                continue;
            }
            match find_listed(snapshot, seq) {
                Some(listed) => self.apply_listed(listed, snapshot.revision),
                // The cluster has not applied the request yet. It is sent again.
                None if seq > snapshot.last_seq => {}
                None => self.handle_missing_claim(key),
            }
            self.claims.set_revision(key, snapshot.revision);
        }
        let locks = self.delegations.iter();
        let locks = locks.filter_map(|(id, lock)| Some((id, lock.seq()?)));
        for (lock, seq) in locks.collect::<Vec<_>>() {
            self.reconcile_local_lock(lock, seq, snapshot);
        }
        for listed in &snapshot.claims {
            let seq = listed.claim.seq;
            let is_known = self.claims.key_by_seq(seq).is_some()
                || self.delegations.find_by_seq(seq).is_some();
            if !is_known {
                self.abandon_grant(seq);
            }
        }
    }

    /// Handles the events for which an entry of the list stands.
    fn apply_listed(&mut self, listed: &ClaimSnapshot, revision: Revision) {
        let (claim, tokens, delegation) = (
            listed.claim,
            listed.tokens.clone(),
            listed.delegation.as_ref(),
        );
        // The grant can give the claim another number, or this number to a claim.
        let key = self.claims.key_by_seq(claim.seq);
        let grant = Grant {
            claim,
            revision,
            tokens,
        };
        self.handle_cluster_grant(claim.seq, grant, delegation.map(|it| it.block));
        if let Some(lock) = self.delegations.find_by_seq(claim.seq) {
            if let Some(recalled) = delegation.filter(|it| it.recalled) {
                self.handle_recall(lock, recalled.usage_requested, None);
            }
            if listed.break_requested {
                self.handle_lock_break_request(lock);
            }
        } else if listed.break_requested
            && let Some(key) = key.or(self.claims.key_by_seq(claim.seq))
        {
            self.handle_break_request(key);
        }
    }

    /// The cluster does not know a claim any more.
    pub fn handle_missing_claim(&mut self, key: ClaimKey) {
        if self.claims.is(key, |it| it.is_withdrawing()) {
            return self.finish_withdrawal(key);
        }
        match self.claims.get(key).map(|claim| &claim.phase) {
            // The stored reply is still to come, and contains how the claim has ended.
            Some(ClaimPhase::Requested) => {
                self.claims.change_placement(key, Placement::mark_missing)
            }
            Some(ClaimPhase::Queued(_)) => {
                if !self.requeue_after_break(key) {
                    self.handle_ended_by_cluster(key, EndCause::Deadlock, &[]);
                }
            }
            Some(ClaimPhase::Withheld { .. } | ClaimPhase::Held { .. }) => {
                self.handle_ended_by_cluster(key, EndCause::Broken, &[]);
            }
            Some(ClaimPhase::Ended(_)) | None => {}
        }
    }

    /// The cluster does not know a delegation any more, or the request for it.
    pub fn handle_missing_lock(&mut self, lock: LocalLockId) {
        for key in self.delegations.handle_missing(lock) {
            self.claims.unplace(key);
            self.handle_ended_by_cluster(key, EndCause::Broken, &[]);
        }
    }

    fn reconcile_local_lock(&mut self, lock: LocalLockId, seq: Seq, snapshot: &SessionSnapshot) {
        let Some(listed) = find_listed(snapshot, seq) else {
            // If the cluster has not applied the request yet, it is sent again.
            if seq <= snapshot.last_seq {
                self.handle_missing_lock(lock);
            }
            return;
        };
        self.apply_listed(listed, snapshot.revision);
    }

    /// This process has taken over the session of an earlier one. Claims that held under a delegation continue as plain
    /// claims with the same tokens, and all delegations go back, so the file needs no recalls or queues. A claim that the
    /// cluster lacks is lost, or requested again if it only waited.
    pub fn reconcile_inherited(&mut self, snapshot: &SessionSnapshot, inherited: &InheritedState) {
        self.session.start_numbering(snapshot.last_seq);
        let mut holders: BTreeMap<Seq, Vec<ClaimKey>> = BTreeMap::new();
        for key in self.claims.keys_where(|claim| !claim.is_durable()) {
            self.claims.set_revision(key, snapshot.revision);
            if let Some(delegation) = self.reconcile_inherited_claim(key, snapshot) {
                holders.entry(delegation).or_default().push(key);
            }
        }
        // The table may still have the holder of a turn as a waiter. After the return, that would be a deadlock.
        let (delegations, plain): (Vec<_>, Vec<_>) = snapshot
            .claims
            .iter()
            .partition(|it| it.delegation.is_some());
        for listed in plain {
            self.end_inherited_claim(listed.claim.seq);
        }
        for seq in delegations.into_iter().map(|it| it.claim.seq) {
            let latest = inherited.latest_tokens.get(&seq).copied();
            let keys = holders.remove(&seq).unwrap_or_default();
            self.return_inherited_delegation(seq, latest.unwrap_or_default(), &keys);
        }
    }

    /// Returns the delegation under which an inherited claim holds, if there is one.
    fn reconcile_inherited_claim(
        &mut self,
        key: ClaimKey,
        snapshot: &SessionSnapshot,
    ) -> Option<Seq> {
        let claim = self.claims.get(key)?;
        let seq = claim.seq();
        let delegation = claim.placement.delegation().filter(|delegation| {
            find_listed(snapshot, *delegation).is_some_and(|listed| listed.delegation.is_some())
        });
        if let Some(listed) = seq.and_then(|seq| find_listed(snapshot, seq)) {
            if !listed.tokens.is_empty() {
                self.handle_grant(key, listed.tokens.clone());
            }
            if listed.break_requested {
                self.handle_break_request(key);
            }
            // The claim was named in the request for the lock, which was then delegated.
            listed.delegation.as_ref()?;
            self.claims.withdraw_request(key);
            return seq;
        }
        if seq.is_some() {
            // The number goes to another operation now. So the state directory must not have it for this claim.
            self.claims.withdraw_request(key);
            if saves_new_numbers() {
                self.claims.mark_unsaved(key);
            }
        }
        match &self.claims.get(key)?.phase {
            ClaimPhase::Held { .. } if delegation.is_some() => return delegation,
            ClaimPhase::Held { .. } => self.handle_missing_claim(key),
            // The claim has lost its place in the queue, but the app was promised that it waits.
            ClaimPhase::Requested | ClaimPhase::Queued(_) | ClaimPhase::Withheld { .. } => {
                self.claims.restart_request(key);
                self.session
                    .push_request(self.now, RequestTarget::Claim(key));
            }
            ClaimPhase::Ended(_) => self.claims.reschedule_release(key, None),
        }
        None
    }

    /// Returns a delegation of the earlier process. The claims that hold under it keep the lock.
    fn return_inherited_delegation(
        &mut self,
        delegation: Seq,
        mut latest: LatestTokens,
        keys: &[ClaimKey],
    ) {
        let retained = keys.iter().filter(|_| retains_inherited_claims());
        let retained = retained.filter_map(|key| {
            let claim = self.claims.get(*key)?;
            let (ClaimPhase::Held { tokens, .. } | ClaimPhase::Withheld { tokens }, [lock]) =
                (&claim.phase, claim.request.locks.as_slice())
            else {
                return None;
            };
            let token = *tokens.first()?;
            latest.record(token, lock.mode);
            Some((*key, lock.mode, token))
        });
        let holders = retained.collect();
        self.return_with_holders(latest.into_return(delegation), holders);
    }

    /// Releases a claim of the earlier process, if it has ended or if this process does not know it.
    fn end_inherited_claim(&mut self, seq: Seq) {
        let key = self.claims.key_by_seq(seq);
        let Some(claim) = key.and_then(|key| self.claims.get(key)) else {
            return self.abandon_grant(seq);
        };
        if let Some(key) = key.filter(|_| claim.is_in_min_hold()) {
            self.send_min_hold(key, seq);
        } else if let ClaimPhase::Ended(outcome) = &claim.phase {
            let cause = outcome.reason.map_or(EndCause::Released, end_cause);
            let waited = claim.waited.unwrap_or_default();
            self.send_release(seq, cause, waited, std::time::Duration::ZERO);
        }
    }
}

fn find_listed(snapshot: &SessionSnapshot, seq: Seq) -> Option<&ClaimSnapshot> {
    let claims = &snapshot.claims;
    let index = claims.binary_search_by_key(&seq, |listed| listed.claim.seq);
    Some(&claims[index.ok()?])
}

fn retains_inherited_claims() -> bool {
    !mutants::is_active(Mutant::TakeoverFreesHeld)
}

fn saves_new_numbers() -> bool {
    !mutants::is_active(Mutant::OldNumbersSaved)
}
