//! Answers reads without the cluster, from this sidecar's delegations and its own claims.

use std::time::Duration;

use crate::claims::claim::{Claim, ClaimPhase};
use crate::claims::store::Claims;
use crate::delegations::local_lock::{Delegation, LocalLock};
use crate::delegations::store::Delegations;
use crate::service::{HolderView, LockView, ReadResult, TokenStatus, WaiterView};
use crate::session::cluster_session::ClusterSession;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_queries::locks::GetLock;
use sidelock_queries::token::VerifyToken;
use sidelock_queries::{AnyOutput, AnyQuery, NamePrefix};
use sidelock_table::claim::Mode;
use sidelock_table::id::{ClaimRef, LockName, Revision, SessionId, Token};
use sidelock_table::views::locks::{HOLDERS_SHOWN_MAX, QUEUE_SHOWN_MAX};

/// Borrows what is needed to answer one read, and changes nothing.
pub struct LocalReads<'a> {
    /// The time of the response.
    pub now: Instant,
    /// The prefix of lock names.
    pub name_prefix: &'a NamePrefix,
    /// The claims.
    pub claims: &'a Claims,
    /// The delegations.
    pub delegations: &'a Delegations,
    /// The session.
    pub session: &'a ClusterSession,
}

impl LocalReads<'_> {
    /// An answer without a message, if the sidecar has an exclusive delegation for the lock. The view of a lock is not
    /// linearizable, because the cluster queues other waiters before their recall arrives here.
    pub fn read_from_delegation(&self, query: &AnyQuery) -> Option<ReadResult<AnyOutput>> {
        let GetLock { name, .. } = query
            .get::<GetLock>()
            .filter(|it| it.waits_after().is_none())?;
        let lock = self.delegations.find(&self.name_prefix.strip(name))?;
        let delegation = lock.delegation()?;
        // Nothing but the response happens after this look at the deadline.
        self.session.safe_deadline(self.now)?;
        if !knows_all_claims(delegation) {
            return None;
        }
        let value = AnyOutput::new::<GetLock>(self.delegated_lock_view(name, lock, delegation));
        Some(ReadResult {
            linearizable: false,
            ..ReadResult::current(value)
        })
    }

    /// Always `None`, because only the cluster knows whether an operator has broken the lock. The rest is the mutant.
    pub fn verify_without_quorum(&self, query: &AnyQuery) -> Option<ReadResult<AnyOutput>> {
        if !mutants::is_active(Mutant::TokenConfirmedWithoutQuorum) {
            return None;
        }
        let VerifyToken { name, token } = query.get()?;
        self.session.safe_deadline(self.now)?;
        self.holders(name).find(|(_, _, held)| held == token)?;
        let status = TokenStatus {
            is_current: true,
            is_held: true,
            newest_token: Some(*token),
        };
        Some(ReadResult::current(AnyOutput::new::<VerifyToken>(status)))
    }

    /// A lock that claims of this sidecar hold, as far as the sidecar knows. Others may wait for it.
    pub fn own_lock_view(&self, name: &LockName) -> Option<ReadResult<LockView>> {
        self.session.safe_deadline(self.now)?;
        let session = self.session.id()?;
        let mut revision = Revision(0);
        let holders = self.holders(name).map(|(claim, mode, token)| {
            revision = revision.max(claim.placement.revision());
            let seq = claim.seq().or(claim.placement.delegation());
            let seq = seq.unwrap_or_default();
            HolderView {
                value: claim.request.value.clone(),
                ..self.holder_view(claim, ClaimRef { session, seq }, mode, token)
            }
        });
        let holders: Vec<HolderView> = holders.collect();
        (!holders.is_empty()).then(|| ReadResult {
            value: LockView {
                name: name.clone(),
                holder_count: u32::try_from(holders.len()).unwrap_or(u32::MAX),
                holders,
                queue: Vec::new(),
                waiter_count: 0,
                lock_delay_ms: None,
                revision,
            },
            linearizable: false,
            age: Duration::ZERO,
            missing_clusters: Vec::new(),
        })
    }

    /// The claims of the session that hold the lock with this name in the cluster.
    fn holders(&self, name: &LockName) -> impl Iterator<Item = (&Claim, Mode, Token)> {
        let name = self.name_prefix.strip(name);
        let in_session = self.claims.iter().filter(|(_, claim)| !claim.is_durable());
        in_session.filter_map(move |(_, claim)| {
            let ClaimPhase::Held { tokens, .. } = &claim.phase else {
                return None;
            };
            let mut locks = claim.request.locks.iter().zip(tokens);
            let (lock, token) = locks.find(|(lock, _)| lock.name == name)?;
            Some((claim, lock.mode, *token))
        })
    }

    fn holder_view(
        &self,
        claim: &Claim,
        claim_ref: ClaimRef,
        mode: Mode,
        token: Token,
    ) -> HolderView {
        HolderView {
            claim: claim_ref,
            info: claim.info(),
            identity: self.session.identity().clone(),
            mode,
            token,
            metadata: claim.request.metadata.clone(),
            value: None,
            break_requested: false,
            is_delegated: false,
            lease_left_ms: None,
        }
    }

    fn delegated_lock_view(
        &self,
        name: &LockName,
        lock: &LocalLock,
        delegation: &Delegation,
    ) -> LockView {
        let claim_ref = ClaimRef {
            session: self.session.id().unwrap_or(SessionId(0)),
            seq: delegation.seq,
        };
        let holders = lock.holders.iter().take(HOLDERS_SHOWN_MAX);
        let holders = holders.filter_map(|holder| {
            let claim = self.claims.get(holder.key)?;
            Some(self.holder_view(claim, claim_ref, holder.mode, holder.token))
        });
        let queue = lock.waiting_claims().take(QUEUE_SHOWN_MAX);
        let queue = queue.filter_map(|key| {
            let claim = self.claims.get(key)?;
            Some(WaiterView {
                claim: claim_ref,
                info: claim.info(),
                identity: self.session.identity().clone(),
                mode: claim.request.locks.first()?.mode,
            })
        });
        LockView {
            name: name.clone(),
            holders: holders.collect(),
            holder_count: u32::try_from(lock.holders.len()).unwrap_or(u32::MAX),
            queue: queue.collect(),
            waiter_count: u32::try_from(lock.waiter_count()).unwrap_or(u32::MAX),
            lock_delay_ms: None,
            revision: delegation.revision,
        }
    }
}

/// Whether nobody outside of this sidecar holds the lock, or is known to wait for it.
fn knows_all_claims(delegation: &Delegation) -> bool {
    delegation.mode == Mode::Exclusive
        && !delegation.is_recalled
        && delegation.first_token.is_none()
}
