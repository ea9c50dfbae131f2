//! Durable claims: requests of sidecars, replies, commands and stored objects.

use std::sync::Arc;

use prost::Message;

use super::claim::claim_ref;
use super::error::{ConvertResult, FieldProblem, decode_all, encode_all, invalid};
use super::field::{Field, zero_if_none};
use crate::{convert_oneof, convert_struct, convert_wrapper, disk, v1};
use sidelock_table::command::{ConsentVote, DurableRelease, LeaseRenewal, Take, Transaction};
use sidelock_table::durable::ended_ids::EndedId;
use sidelock_table::durable::lease::{Lease, LeaseState};
use sidelock_table::durable::view::{DurableStage, DurableView, LeaveRequest};
use sidelock_table::id::{ClaimId, ClaimRef, RenewalNumber, Revision, SessionId};
use sidelock_table::reply::DurableReply;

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
        /// See [`LeaseRenewal::is_confirmation`].
        is_confirmation: bool,
    },
    Release(DurableRelease),
    /// The node adds the identity.
    Vote(ConsentVote),
    /// The claims that the sidecar may decide.
    ListConsents,
    /// Without changes, it only reads the keys.
    Transact(Box<Transaction>),
}

convert_wrapper!(DurableRequest <=> v1::DurableRequest.request, else Missing);

convert_oneof!(DurableRequest <=> v1::durable_request::Request, in DurableRequest {
    Take(take) <=> Take,
    Get { id, after_revision, wait_ms } <=> Get(v1::GetDurable),
    Renew { id, ttl_ms, value, is_confirmation: confirmation } <=> Renew(v1::RenewDurable),
    Release(release) <=> Release,
    Vote(vote) <=> Vote,
    Transact(transact) <=> Transact,
} encode {
    DurableRequest::Take(take) if take.hold_max_ms.is_some() => Wire::LimitedTake(take.encode()),
    DurableRequest::ListConsents => Wire::ListConsents(true),
} decode {
    Wire::LimitedTake(take) => DurableRequest::Take(Box::new(take.try_into()?)),
    Wire::ListConsents(_) => DurableRequest::ListConsents,
});

/// A checksum by which the cluster recognises a repeated request. The trace, the app, and whether the claim waits, are not
/// part of what is claimed. A new field counts unless it is cleared here.
pub fn fingerprint(take: &Take) -> u64 {
    let mut take = v1::TakeDurable::from(take);
    if let Some(v1::Acquire {
        info: Some(info),
        wait,
        locks: _,
        metadata: _,
        value: _,
        accepts_turn: _,
    }) = &mut take.acquire
    {
        let v1::ClaimInfo {
            claim_id: _,
            owner: _,
            priority: _,
            trace_id,
            app,
        } = info;
        *wait = false;
        trace_id.clear();
        *app = None;
    }
    crc32c::crc32c(&take.encode_to_vec()).into()
}

convert_struct!(Take <=> v1::TakeDurable, before_decode = check_times {
    session,
    attempt,
    fingerprint,
    acquire,
    ttl_ms,
    min_hold_ms,
    hold_max_ms,
});

fn check_times(take: &v1::TakeDurable) -> ConvertResult<()> {
    if take.ttl_ms == 0 {
        return invalid("TakeDurable.ttl_ms", FieldProblem::Range);
    }
    if take.hold_max_ms == Some(0) {
        return invalid("TakeDurable.hold_max_ms", FieldProblem::Range);
    }
    Ok(())
}

convert_struct!(DurableRelease <=> v1::ReleaseDurable { id, team, attempt, cause, is_unused: unused; unsent checked_claim });

convert_wrapper!(DurableReply <=> v1::DurableReply.reply, else Missing);

convert_oneof!(DurableReply <=> v1::durable_reply::Reply, in DurableReply {
    Found(found) <=> Found,
    Renewed(renewed) <=> Renewed,
    Refused(refused) <=> Refused,
    Voted(voted) <=> Voted,
    Keys(keys) <=> Keys,
} encode {
    DurableReply::Conflict => Wire::Conflict(true),
    DurableReply::Unknown => Wire::Unknown(true),
    DurableReply::UnknownSession => Wire::UnknownSession(true),
    DurableReply::Consents(pending) => {
        Wire::Consents(v1::PendingConsents { items: encode_all(pending) })
    }
} decode {
    Wire::Conflict(_) => DurableReply::Conflict,
    Wire::Unknown(_) => DurableReply::Unknown,
    Wire::UnknownSession(_) => DurableReply::UnknownSession,
    Wire::Consents(pending) => DurableReply::Consents(decode_all(pending.items)?),
});

convert_struct!(DurableView <=> v1::DurableClaim {
    stage,
    claim,
    attempt,
    locks,
    metadata,
    value,
    ttl_ms,
    number,
    revision,
    left_ms,
    waited_ms,
    queued_ms,
});

convert_oneof!(DurableStage <=> v1::durable_claim::Stage, in DurableClaim {
    AwaitingConsent { needed, given } <=> Consent(v1::DurableConsent),
    Waiting { ahead, blocked_by } <=> Waiting(v1::DurableWaiting),
    Holding { tokens, granted_at, ending as zero_if_none, leave_request, is_restored: restored }
        <=> Holding(v1::DurableHolding),
    Ended { cause, refusal, is_used_up: used_up } <=> Ended(v1::DurableEnded),
});

convert_struct!(LeaveRequest <=> v1::LeaveRequest { reason, left_ms, since });

convert_struct!(LeaseRenewal <=> disk::LeaseRenewal {
    claim: session + seq,
    ttl_ms,
    based_on,
    value,
    is_last,
    requested_ttl_ms,
    is_confirmation: confirmation,
});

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

convert_struct!(Lease <=> disk::Lease {
    state: revoked + min_hold + is_last,
    id: id + team,
    attempt,
    fingerprint,
    identity,
    ttl_ms,
    min_hold_ms,
    hold_max_ms,
    is_key,
    number,
    renewed_at,
    clock_ms,
    changed_at,
    requested_ttl_ms,
    is_reconfirmed: reconfirmed,
});

impl Field<(i32, i32, bool)> for LeaseState {
    fn encode(&self) -> (i32, i32, bool) {
        match self {
            Self::Renewable => (0, 0, false),
            Self::Last => (0, 0, true),
            Self::Revoked(cause) => (cause.encode(), 0, false),
            Self::MinHold(cause) => (0, cause.encode(), false),
        }
    }

    fn decode(
        field: &'static str,
        (revoked, min_hold, is_last): (i32, i32, bool),
    ) -> ConvertResult<Self> {
        let revoked = zero_if_none::decode(field, revoked)?;
        let min_hold = zero_if_none::decode("Lease.min_hold", min_hold)?;
        Ok(match (min_hold, revoked) {
            (Some(cause), _) => Self::MinHold(cause),
            (None, Some(cause)) => Self::Revoked(cause),
            (None, None) if is_last => Self::Last,
            (None, None) => Self::Renewable,
        })
    }
}

convert_struct!(EndedId <=> disk::EndedId {
    refusal,
    claim,
    locks,
    attempt,
    cause,
    revision,
    is_used_up: used_up,
});
