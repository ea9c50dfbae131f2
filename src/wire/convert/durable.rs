//! Durable claims: requests of sidecars, replies, commands and stored objects.

use std::sync::Arc;

use prost::Message;

use super::claim::{claim_ref, decode_end_cause};
use super::consent::decode_vote_reply;
use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, encode_tokens, invalid,
    parse_claim_id, parse_tokens, require,
};
use crate::{disk, v1};
use sidelock_table::claim::{ClaimSummary, EndCause};
use sidelock_table::command::{ConsentVote, DurableRelease, LeaseRenewal, Take, Transaction};
use sidelock_table::durable::ended_ids::EndedId;
use sidelock_table::durable::lease::{Lease, LeaseState};
use sidelock_table::durable::view::{DurableStage, DurableView, LeaveRequest};
use sidelock_table::id::{ClaimId, ClaimRef, RenewalNumber, Revision, SessionId};
use sidelock_table::reply::{DurableReply, Refusal};

/// A request of a sidecar about a durable claim. The leader answers it with a [`DurableReply`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DurableRequest {
    /// The node replaces session and generation by those of the stream.
    Take(Box<Take>),
    /// Reads a claim, now or after a change.
    Get {
        id: ClaimId,
        /// Wait until the claim has a greater revision.
        after_revision: Revision,
        /// Do not wait longer than this.
        wait_ms: u32,
    },
    Renew {
        id: ClaimId,
        /// How long the claim holds from now on, in milliseconds. 0: as long as before.
        ttl_ms: u32,
        /// A new value to publish.
        value: Option<Arc<str>>,
    },
    Release(DurableRelease),
    /// The node adds the identity.
    Vote(ConsentVote),
    /// The claims that the sidecar may decide.
    ListConsents,
    /// Without changes, it only reads the keys.
    Transact(Box<Transaction>),
}

impl From<&DurableRequest> for v1::DurableRequest {
    fn from(request: &DurableRequest) -> Self {
        use v1::durable_request::Request as Wire;
        let request = match request {
            DurableRequest::Take(take) if take.hold_max_ms.is_some() => {
                Wire::LimitedTake(take.as_ref().into())
            }
            DurableRequest::Take(take) => Wire::Take(take.as_ref().into()),
            DurableRequest::Get {
                id,
                after_revision,
                wait_ms,
            } => Wire::Get(v1::GetDurable {
                id: id.to_string(),
                after_revision: after_revision.0,
                wait_ms: *wait_ms,
            }),
            DurableRequest::Renew { id, ttl_ms, value } => Wire::Renew(v1::RenewDurable {
                id: id.to_string(),
                ttl_ms: *ttl_ms,
                value: value.as_deref().map(str::to_owned),
            }),
            DurableRequest::Release(release) => Wire::Release(release.into()),
            DurableRequest::Vote(vote) => Wire::Vote(vote.into()),
            DurableRequest::ListConsents => Wire::ListConsents(true),
            DurableRequest::Transact(transaction) => Wire::Transact(transaction.as_ref().into()),
        };
        Self {
            request: Some(request),
        }
    }
}

impl TryFrom<v1::DurableRequest> for DurableRequest {
    type Error = ConvertError;

    fn try_from(request: v1::DurableRequest) -> ConvertResult<Self> {
        use v1::durable_request::Request as Wire;
        Ok(match require("DurableRequest.request", request.request)? {
            Wire::Take(take) | Wire::LimitedTake(take) => Self::Take(Box::new(take.try_into()?)),
            Wire::Get(get) => Self::Get {
                id: parse_claim_id("GetDurable.id", &get.id)?,
                after_revision: Revision(get.after_revision),
                wait_ms: get.wait_ms,
            },
            Wire::Renew(renew) => Self::Renew {
                id: parse_claim_id("RenewDurable.id", &renew.id)?,
                ttl_ms: renew.ttl_ms,
                value: renew.value.map(Into::into),
            },
            Wire::Release(release) => Self::Release(release.try_into()?),
            Wire::Vote(vote) => Self::Vote(vote.try_into()?),
            Wire::ListConsents(_) => Self::ListConsents,
            Wire::Transact(transaction) => Self::Transact(Box::new(transaction.try_into()?)),
        })
    }
}

/// A checksum by which the cluster recognises a repeated request. The trace, the app, and whether the claim waits, are not
/// part of what is claimed.
pub fn fingerprint(take: &Take) -> u64 {
    let mut take = v1::TakeDurable::from(take);
    if let Some(acquire) = &mut take.acquire {
        acquire.wait = false;
        acquire.info = acquire.info.take().map(|info| v1::ClaimInfo {
            trace_id: Default::default(),
            app: None,
            ..info
        });
    }
    crc32c::crc32c(&take.encode_to_vec()).into()
}

impl From<&Take> for v1::TakeDurable {
    fn from(take: &Take) -> Self {
        Self {
            acquire: Some((&take.acquire).into()),
            attempt: take.attempt,
            fingerprint: take.fingerprint,
            ttl_ms: take.ttl_ms,
            min_hold_ms: take.min_hold_ms,
            hold_max_ms: take.hold_max_ms,
            session: take.session.0,
        }
    }
}

impl TryFrom<v1::TakeDurable> for Take {
    type Error = ConvertError;

    fn try_from(take: v1::TakeDurable) -> ConvertResult<Self> {
        if take.ttl_ms == 0 {
            return invalid("TakeDurable.ttl_ms", FieldProblem::Range);
        }
        if take.hold_max_ms == Some(0) {
            return invalid("TakeDurable.hold_max_ms", FieldProblem::Range);
        }
        Ok(Self {
            session: SessionId(take.session),
            attempt: take.attempt,
            fingerprint: take.fingerprint,
            acquire: require("TakeDurable.acquire", take.acquire)?.try_into()?,
            ttl_ms: take.ttl_ms,
            min_hold_ms: take.min_hold_ms,
            hold_max_ms: take.hold_max_ms,
        })
    }
}

impl From<&DurableRelease> for v1::ReleaseDurable {
    fn from(release: &DurableRelease) -> Self {
        Self {
            id: release.id.to_string(),
            attempt: release.attempt,
            cause: v1::EndCause::from(release.cause).into(),
            unused: release.is_unused,
        }
    }
}

impl TryFrom<v1::ReleaseDurable> for DurableRelease {
    type Error = ConvertError;

    fn try_from(release: v1::ReleaseDurable) -> ConvertResult<Self> {
        Ok(Self {
            id: parse_claim_id("ReleaseDurable.id", &release.id)?,
            attempt: release.attempt,
            cause: decode_end_cause("ReleaseDurable.cause", release.cause)?,
            is_unused: release.unused,
        })
    }
}

impl From<&DurableReply> for v1::DurableReply {
    fn from(reply: &DurableReply) -> Self {
        use v1::durable_reply::Reply as Wire;
        let reply = match reply {
            DurableReply::Found(view) => Wire::Found(view.into()),
            DurableReply::Renewed(view) => Wire::Renewed(view.into()),
            DurableReply::Refused(refusal) => Wire::Refused(refusal.into()),
            DurableReply::Conflict => Wire::Conflict(true),
            DurableReply::Unknown => Wire::Unknown(true),
            DurableReply::UnknownSession => Wire::UnknownSession(true),
            DurableReply::Voted(reply) => Wire::Voted(v1::VoteOutcome::from(*reply).into()),
            DurableReply::Consents(pending) => Wire::Consents(v1::PendingConsents {
                items: encode_all(pending),
            }),
            DurableReply::Keys(reply) => Wire::Keys(reply.into()),
        };
        Self { reply: Some(reply) }
    }
}

impl TryFrom<v1::DurableReply> for DurableReply {
    type Error = ConvertError;

    fn try_from(reply: v1::DurableReply) -> ConvertResult<Self> {
        use v1::durable_reply::Reply as Wire;
        Ok(match require("DurableReply.reply", reply.reply)? {
            Wire::Found(claim) => Self::Found(claim.try_into()?),
            Wire::Renewed(claim) => Self::Renewed(claim.try_into()?),
            Wire::Refused(refusal) => Self::Refused(refusal.try_into()?),
            Wire::Conflict(_) => Self::Conflict,
            Wire::Unknown(_) => Self::Unknown,
            Wire::UnknownSession(_) => Self::UnknownSession,
            Wire::Voted(raw) => Self::Voted(decode_vote_reply(raw)?),
            Wire::Consents(pending) => Self::Consents(decode_all(pending.items)?),
            Wire::Keys(reply) => Self::Keys(reply.try_into()?),
        })
    }
}

impl From<&DurableView> for v1::DurableClaim {
    fn from(view: &DurableView) -> Self {
        use v1::durable_claim::Stage as Wire;
        let stage = match &view.stage {
            DurableStage::AwaitingConsent { needed, given } => Wire::Consent(v1::DurableConsent {
                needed: *needed,
                given: given.iter().map(ToString::to_string).collect(),
            }),
            DurableStage::Waiting { ahead, blocked_by } => Wire::Waiting(v1::DurableWaiting {
                ahead: *ahead,
                blocked_by: blocked_by.as_ref().map(Into::into),
            }),
            DurableStage::Holding {
                tokens,
                granted_at,
                ending,
                leave_request,
                is_restored,
            } => Wire::Holding(v1::DurableHolding {
                tokens: encode_tokens(tokens),
                ending: encode_optional_cause(*ending),
                granted_at: granted_at.0,
                restored: *is_restored,
                leave_request: leave_request.as_ref().map(|request| v1::LeaveRequest {
                    reason: request.reason.to_string(),
                    left_ms: request.left_ms,
                    since: request.since.0,
                }),
            }),
            DurableStage::Ended { cause, refusal } => Wire::Ended(v1::DurableEnded {
                cause: v1::EndCause::from(*cause).into(),
                refusal: refusal.as_ref().map(Into::into),
            }),
        };
        Self {
            claim: Some((&view.claim).into()),
            attempt: view.attempt,
            locks: encode_all(&view.locks),
            metadata: view.metadata.clone(),
            value: view.value.as_deref().map(str::to_owned),
            ttl_ms: view.ttl_ms,
            number: view.number.0,
            revision: view.revision.0,
            left_ms: view.left_ms,
            waited_ms: view.waited_ms,
            queued_ms: view.queued_ms,
            stage: Some(stage),
        }
    }
}

impl TryFrom<v1::DurableClaim> for DurableView {
    type Error = ConvertError;

    fn try_from(claim: v1::DurableClaim) -> ConvertResult<Self> {
        use v1::durable_claim::Stage as Wire;
        let stage = match require("DurableClaim.stage", claim.stage)? {
            Wire::Consent(consent) => DurableStage::AwaitingConsent {
                needed: consent.needed,
                given: consent.given.into_iter().map(Into::into).collect(),
            },
            Wire::Waiting(waiting) => DurableStage::Waiting {
                ahead: waiting.ahead,
                blocked_by: waiting.blocked_by.map(ClaimSummary::try_from).transpose()?,
            },
            Wire::Holding(holding) => DurableStage::Holding {
                tokens: parse_tokens("DurableHolding.tokens", holding.tokens)?,
                granted_at: Revision(holding.granted_at),
                ending: decode_optional_cause("DurableHolding.ending", holding.ending)?,
                leave_request: holding.leave_request.map(|request| LeaveRequest {
                    reason: request.reason.into(),
                    left_ms: request.left_ms,
                    since: Revision(request.since),
                }),
                is_restored: holding.restored,
            },
            Wire::Ended(ended) => DurableStage::Ended {
                cause: decode_end_cause("DurableEnded.cause", ended.cause)?,
                refusal: ended.refusal.map(Refusal::try_from).transpose()?,
            },
        };
        Ok(Self {
            claim: require("DurableClaim.claim", claim.claim)?.try_into()?,
            attempt: claim.attempt,
            locks: decode_all(claim.locks)?,
            metadata: claim.metadata,
            value: claim.value.map(Into::into),
            ttl_ms: claim.ttl_ms,
            number: RenewalNumber(claim.number),
            revision: Revision(claim.revision),
            left_ms: claim.left_ms,
            waited_ms: claim.waited_ms,
            queued_ms: claim.queued_ms,
            stage,
        })
    }
}

impl From<&LeaseRenewal> for disk::LeaseRenewal {
    fn from(renewal: &LeaseRenewal) -> Self {
        Self {
            session: renewal.claim.session.0,
            seq: renewal.claim.seq.0,
            ttl_ms: renewal.ttl_ms,
            based_on: renewal.based_on.0,
            value: renewal.value.as_deref().map(str::to_owned),
            is_last: renewal.is_last,
        }
    }
}

impl From<disk::LeaseRenewal> for LeaseRenewal {
    fn from(renewal: disk::LeaseRenewal) -> Self {
        Self {
            claim: claim_ref(SessionId(renewal.session), renewal.seq),
            ttl_ms: renewal.ttl_ms,
            based_on: RenewalNumber(renewal.based_on),
            value: renewal.value.map(Into::into),
            is_last: renewal.is_last,
        }
    }
}

impl From<&(ClaimRef, RenewalNumber)> for disk::LeaseExpiry {
    fn from((claim, number): &(ClaimRef, RenewalNumber)) -> Self {
        Self {
            session: claim.session.0,
            seq: claim.seq.0,
            number: number.0,
        }
    }
}

impl From<disk::LeaseExpiry> for (ClaimRef, RenewalNumber) {
    fn from(expiry: disk::LeaseExpiry) -> Self {
        let claim = claim_ref(SessionId(expiry.session), expiry.seq);
        (claim, RenewalNumber(expiry.number))
    }
}

impl From<&Lease> for disk::Lease {
    fn from(lease: &Lease) -> Self {
        let (revoked, min_hold) = match lease.state {
            LeaseState::Renewable => (None, None),
            LeaseState::Revoked(cause) => (Some(cause), None),
            LeaseState::MinHold(cause) => (None, Some(cause)),
        };
        Self {
            id: lease.id.to_string(),
            attempt: lease.attempt,
            fingerprint: lease.fingerprint,
            identity: lease.identity.to_string(),
            ttl_ms: lease.ttl_ms,
            min_hold_ms: lease.min_hold_ms,
            hold_max_ms: lease.hold_max_ms,
            number: lease.number.0,
            renewed_at: lease.renewed_at.0,
            clock_ms: lease.clock_ms,
            changed_at: lease.changed_at.0,
            revoked: encode_optional_cause(revoked),
            min_hold: encode_optional_cause(min_hold),
            is_key: lease.is_key,
        }
    }
}

impl TryFrom<disk::Lease> for Lease {
    type Error = ConvertError;

    fn try_from(lease: disk::Lease) -> ConvertResult<Self> {
        let revoked = decode_optional_cause("Lease.revoked", lease.revoked)?;
        let min_hold = decode_optional_cause("Lease.min_hold", lease.min_hold)?;
        Ok(Self {
            id: parse_claim_id("Lease.id", &lease.id)?,
            attempt: lease.attempt,
            fingerprint: lease.fingerprint,
            identity: lease.identity.into(),
            ttl_ms: lease.ttl_ms,
            min_hold_ms: lease.min_hold_ms,
            hold_max_ms: lease.hold_max_ms,
            is_key: lease.is_key,
            number: RenewalNumber(lease.number),
            renewed_at: Revision(lease.renewed_at),
            clock_ms: lease.clock_ms,
            changed_at: Revision(lease.changed_at),
            state: match (min_hold, revoked) {
                (Some(cause), _) => LeaseState::MinHold(cause),
                (None, Some(cause)) => LeaseState::Revoked(cause),
                (None, None) => LeaseState::Renewable,
            },
        })
    }
}

impl From<&EndedId> for disk::EndedId {
    fn from(ended: &EndedId) -> Self {
        Self {
            claim: Some((&ended.claim).into()),
            locks: encode_all(&ended.locks),
            attempt: ended.attempt,
            cause: v1::EndCause::from(ended.cause).into(),
            refusal: ended.refusal.as_deref().map(Into::into),
            revision: ended.revision.0,
            used_up: ended.is_used_up,
        }
    }
}

impl TryFrom<disk::EndedId> for EndedId {
    type Error = ConvertError;

    fn try_from(ended: disk::EndedId) -> ConvertResult<Self> {
        let refusal = ended.refusal.map(Refusal::try_from).transpose()?;
        Ok(Self {
            claim: require("EndedId.claim", ended.claim)?.try_into()?,
            locks: decode_all(ended.locks)?,
            attempt: ended.attempt,
            cause: decode_end_cause("EndedId.cause", ended.cause)?,
            refusal: refusal.map(Box::new),
            revision: Revision(ended.revision),
            is_used_up: ended.used_up,
        })
    }
}

fn encode_optional_cause(cause: Option<EndCause>) -> i32 {
    cause
        .map_or(v1::EndCause::Unspecified, v1::EndCause::from)
        .into()
}

fn decode_optional_cause(field: &'static str, raw: i32) -> ConvertResult<Option<EndCause>> {
    match raw {
        0 => Ok(None),
        cause => decode_end_cause(field, cause).map(Some),
    }
}
