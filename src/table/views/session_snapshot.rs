//! Everything that a session holds and waits for. A new stream starts with it.

use crate::id::TokenBlock;
use crate::id::{ClaimId, ClaimRef, Generation, RenewalNumber, Revision, Seq, SessionId, Token};
use crate::state::delegation_state::{DelegationState, Recall};
use crate::state::lock_table::{ClaimRecord, ClaimStage, Table};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionSnapshot {
    pub session: SessionId,
    /// The generation of the process that uses the session now.
    pub generation: Generation,
    /// How long the session stays valid without renewal, in milliseconds.
    pub ttl_ms: u32,
    pub last_seq: Seq,
    pub last_renewal: RenewalNumber,
    /// The revision of the whole table. Events up to this revision are included in the snapshot.
    pub revision: Revision,
    /// The live claims, by seq.
    pub claims: Vec<ClaimSnapshot>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimSnapshot {
    pub claim: ClaimRef,
    pub claim_id: ClaimId,
    /// One token for each lock, in the order of the request. Empty while the claim waits.
    pub tokens: Vec<Token>,
    /// Whether an operator has requested the release of the claim.
    pub break_requested: bool,
    /// Set if the claim is a delegation.
    pub delegation: Option<DelegationSnapshot>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelegationSnapshot {
    /// The newest block of its tokens.
    pub block: TokenBlock,
    pub recalled: bool,
    /// Whether the sidecar must report if a local claim uses the lock.
    pub usage_requested: bool,
}

impl Table {
    fn delegation_snapshot(&self, claim_ref: ClaimRef) -> Option<DelegationSnapshot> {
        match self.delegation_state(claim_ref)? {
            DelegationState::Requested { .. } => None,
            DelegationState::Granted { block, recall } => Some(DelegationSnapshot {
                block: *block,
                // The snapshot does not name the waiters of a turn.
                recalled: *recall != Recall::None || self.is_turn(claim_ref),
                usage_requested: *recall == Recall::UsageRequested,
            }),
        }
    }

    pub(super) fn claim_snapshot(&self, name: ClaimRef, claim: &ClaimRecord) -> ClaimSnapshot {
        let (tokens, break_requested) = match &claim.stage {
            ClaimStage::Waiting { .. } => (Vec::new(), false),
            ClaimStage::Holding {
                tokens,
                break_requested,
                ..
            } => (tokens.to_vec(), *break_requested),
        };
        ClaimSnapshot {
            claim: name,
            claim_id: claim.info.claim_id.clone(),
            tokens,
            break_requested,
            delegation: self.delegation_snapshot(name),
        }
    }

    /// The snapshot without its claims.
    pub(super) fn session_header(&self, id: SessionId) -> Option<SessionSnapshot> {
        let session = self.session(id)?;
        Some(SessionSnapshot {
            session: id,
            generation: session.generation,
            ttl_ms: session.ttl_ms,
            last_seq: session.last_seq,
            last_renewal: session.last_renewal,
            revision: self.counters().revision,
            claims: Vec::new(),
        })
    }

    /// `None` if the session does not exist or has ended. The leader uses a [`super::session_listing::SessionListing`]
    /// instead, because this reads all claims at once.
    pub fn session_snapshot(&self, id: SessionId) -> Option<SessionSnapshot> {
        let header = self.session_header(id)?;
        let claims = self.claims_of(id);
        let claims = claims.map(|(name, claim)| self.claim_snapshot(name, claim));
        Some(SessionSnapshot {
            claims: claims.collect(),
            ..header
        })
    }
}
