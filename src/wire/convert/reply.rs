//! Replies to the renewals and operations of a session.

use super::claim::decode_grant;
use super::delegation;
use super::error::{ConvertError, ConvertResult, decode_all, encode_all, parse_lock_name, require};
use super::field::Field;
use crate::{convert_enum, convert_oneof, convert_struct, convert_wrapper, v1};
use sidelock_table::claim::{ClaimSummary, WaitEdge};
use sidelock_table::id::{RenewalNumber, Revision, Seq, SessionId};
use sidelock_table::reply::{OperationReply, PreviousState, Refusal, RenewalReply, SequencedReply};

/// The reply of a node to a renewal or an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeAnswer<T> {
    /// The reply of the lock table.
    Decided(T),
    /// The node does not lead. The request was not applied, or the outcome is unknown.
    NotLeader,
}

/// The reply to a renewal that was applied.
pub fn encode_renewal_reply(
    session: SessionId,
    number: RenewalNumber,
    reply: &RenewalReply,
) -> v1::RenewalReply {
    use v1::renewal_reply::Outcome as Wire;
    renewal_message(
        session,
        number,
        match reply {
            RenewalReply::Renewed { ttl_ms, .. } => Wire::RenewedTtlMs(*ttl_ms),
            RenewalReply::Resting { ttl_ms, .. } => Wire::RestingTtlMs(*ttl_ms),
            RenewalReply::UnknownSession => Wire::UnknownSession(true),
            RenewalReply::Superseded => Wire::Superseded(true),
        },
    )
}

/// The reply to a renewal from a node that does not lead.
pub fn renewal_not_leader(session: SessionId, number: RenewalNumber) -> v1::RenewalReply {
    renewal_message(session, number, v1::renewal_reply::Outcome::NotLeader(true))
}

fn renewal_message(
    session: SessionId,
    number: RenewalNumber,
    outcome: v1::renewal_reply::Outcome,
) -> v1::RenewalReply {
    v1::RenewalReply {
        session: session.0,
        number: number.0,
        outcome: Some(outcome),
    }
}

/// Returns the session and the number of the renewal, and the reply to it.
pub fn decode_renewal_reply(
    reply: v1::RenewalReply,
) -> Result<(SessionId, RenewalNumber, NodeAnswer<RenewalReply>), ConvertError> {
    use v1::renewal_reply::Outcome as Wire;
    let number = RenewalNumber(reply.number);
    let outcome = match require("RenewalReply.outcome", reply.outcome)? {
        Wire::RenewedTtlMs(ttl_ms) => NodeAnswer::Decided(RenewalReply::Renewed { number, ttl_ms }),
        Wire::RestingTtlMs(ttl_ms) => NodeAnswer::Decided(RenewalReply::Resting { number, ttl_ms }),
        Wire::UnknownSession(_) => NodeAnswer::Decided(RenewalReply::UnknownSession),
        Wire::Superseded(_) => NodeAnswer::Decided(RenewalReply::Superseded),
        Wire::NotLeader(_) => NodeAnswer::NotLeader,
    };
    Ok((SessionId(reply.session), number, outcome))
}

/// The reply to an operation that reached the table.
pub fn encode_operation_reply(seq: Seq, reply: &SequencedReply) -> v1::OperationReply {
    use v1::operation_reply::Outcome as Wire;
    let outcome = match reply {
        SequencedReply::Applied(reply) => return encode_applied_reply(seq, reply),
        SequencedReply::Forgotten => Wire::Forgotten(v1::Forgotten {}),
        SequencedReply::Gap { expected } => Wire::GapExpected(expected.0),
        SequencedReply::UnknownSession => Wire::UnknownSession(true),
        SequencedReply::Superseded => Wire::Superseded(true),
    };
    v1::OperationReply {
        seq: seq.0,
        outcome: Some(outcome),
        delegation_unearned: false,
    }
}

/// The reply to an operation that was applied. It is sent, and also stored on disk.
pub fn encode_applied_reply(seq: Seq, reply: &OperationReply) -> v1::OperationReply {
    use v1::operation_reply::Outcome as Wire;
    let outcome = match reply {
        OperationReply::Granted(grant) => Wire::Granted(grant.into()),
        OperationReply::Queued {
            revision,
            ahead,
            blocked_by,
        } => Wire::Queued(v1::Queued {
            revision: revision.0,
            ahead: *ahead,
            blocked_by: blocked_by.as_ref().map(Into::into),
        }),
        OperationReply::Refused(refusal) => Wire::Refused(refusal.into()),
        OperationReply::Ended {
            revision,
            previous_state,
        } => Wire::Ended(v1::Ended {
            revision: revision.0,
            previous_state: previous_state.encode(),
        }),
        OperationReply::ValueSet(set) => Wire::ValueSet(*set),
        OperationReply::SessionClosed => Wire::Closed(v1::Closed {}),
        OperationReply::Delegated(delegated) => Wire::Delegated(delegated.into()),
        OperationReply::Returned {
            revision,
            is_retained,
        } => Wire::Returned(v1::Returned {
            revision: revision.0,
            is_retained: *is_retained,
        }),
        OperationReply::Refilled(block) => Wire::Refilled(v1::Refilled {
            block: block.encode(),
        }),
        OperationReply::Acknowledged => Wire::Acknowledged(v1::Acknowledged {}),
    };
    v1::OperationReply {
        seq: seq.0,
        outcome: Some(outcome),
        delegation_unearned: false,
    }
}

/// The reply to an operation from a node that does not lead.
pub fn operation_not_leader(seq: Seq) -> v1::OperationReply {
    v1::OperationReply {
        seq: seq.0,
        outcome: Some(v1::operation_reply::Outcome::NotLeader(true)),
        delegation_unearned: false,
    }
}

/// Returns the number of the operation of `session`, and the reply to it.
pub fn decode_operation_reply(
    session: SessionId,
    reply: v1::OperationReply,
) -> Result<(Seq, NodeAnswer<SequencedReply>), ConvertError> {
    use v1::operation_reply::Outcome as Wire;
    let applied = match require("OperationReply.outcome", reply.outcome)? {
        Wire::Granted(granted) => OperationReply::Granted(decode_grant(session, granted)?),
        Wire::Queued(queued) => OperationReply::Queued {
            revision: Revision(queued.revision),
            ahead: queued.ahead,
            blocked_by: queued.blocked_by.map(ClaimSummary::try_from).transpose()?,
        },
        Wire::Refused(refusal) => OperationReply::Refused(refusal.try_into()?),
        Wire::Ended(ended) => OperationReply::Ended {
            revision: Revision(ended.revision),
            previous_state: Field::decode("Ended.previous_state", ended.previous_state)?,
        },
        Wire::ValueSet(set) => OperationReply::ValueSet(set),
        Wire::Closed(v1::Closed {}) => OperationReply::SessionClosed,
        Wire::Delegated(delegated) => {
            OperationReply::Delegated(delegation::decode_delegated(session, delegated)?)
        }
        Wire::Returned(returned) => OperationReply::Returned {
            revision: Revision(returned.revision),
            is_retained: returned.is_retained,
        },
        Wire::Refilled(refilled) => {
            OperationReply::Refilled(Field::decode("Refilled.block", refilled.block)?)
        }
        Wire::Acknowledged(v1::Acknowledged {}) => OperationReply::Acknowledged,
        Wire::Forgotten(v1::Forgotten {}) => return decided(reply.seq, SequencedReply::Forgotten),
        Wire::GapExpected(expected) => {
            let expected = Seq(expected);
            return decided(reply.seq, SequencedReply::Gap { expected });
        }
        Wire::UnknownSession(_) => return decided(reply.seq, SequencedReply::UnknownSession),
        Wire::Superseded(_) => return decided(reply.seq, SequencedReply::Superseded),
        Wire::NotLeader(_) => return Ok((Seq(reply.seq), NodeAnswer::NotLeader)),
    };
    decided(reply.seq, SequencedReply::Applied(applied))
}

fn decided(seq: u64, reply: SequencedReply) -> ConvertResult<(Seq, NodeAnswer<SequencedReply>)> {
    Ok((Seq(seq), NodeAnswer::Decided(reply)))
}

convert_enum!(PreviousState <=> v1::PreviousState, else Missing { Held, Waiting, Gone });

convert_wrapper!(Refusal <=> v1::Refusal.refusal, else Missing);

convert_oneof!(Refusal <=> v1::refusal::Refusal, in Refusal {
    Held { lock, holder, holder_count: holders, waiter_count: waiters, lease_left_ms }
        <=> Held(v1::Held),
    LockDelay { lock, delay_ms } <=> LockDelay(v1::LockDelay),
    SemaphoreLimit { lock, limit } <=> SemaphoreLimit(v1::SemaphoreLimit),
    QueueFull { lock, waiters_max, policy_prefix: policy; unset consents }
        <=> QueueFull(v1::QueueFull),
    Invalid(invalid) <=> Invalid,
    Denied { lock } <=> Denied(v1::Denied),
    ConsentDenied { by, reason } <=> ConsentDenied(v1::ConsentDenied),
    Closed { lock, prefix, reason; unset moved } <=> Closed(v1::ClosedLock),
    TooManyClaims { claims_max, policy_prefix: policy; unset table_full }
        <=> TooManyClaims(v1::TooManyClaims),
    LockOrder { lock, held, policy_prefix: policy } <=> LockOrder(v1::LockOrderViolation),
} encode {
    Refusal::Deadlock(edges) => Wire::Deadlock(v1::Deadlock { edges: encode_all(edges) }),
    Refusal::ConsentTimeout => Wire::ConsentTimeout(true),
    // Older sidecars know this message, too.
    Refusal::TooManyConsents { lock, consents_max } => Wire::QueueFull(v1::QueueFull {
        lock: lock.to_string(),
        waiters_max: *consents_max,
        policy: String::new(),
        consents: true,
    }),
    Refusal::Moved { lock, slot } => Wire::Closed(v1::ClosedLock {
        lock: lock.to_string(),
        prefix: lock.to_string(),
        reason: "another cluster serves this lock: upgrade the sidecar".to_owned(),
        moved: Some(slot.into()),
    }),
    // Older sidecars know this message, too.
    Refusal::TableFull { quota_bytes, own_bytes, own_claims } => {
        Wire::TooManyClaims(v1::TooManyClaims {
            claims_max: *own_claims,
            policy: "the quota of the lock table".to_owned(),
            table_full: Some(v1::TableFull { quota_bytes: *quota_bytes, own_bytes: *own_bytes }),
        })
    }
} decode {
    Wire::Deadlock(deadlock) => Refusal::Deadlock(decode_all(deadlock.edges)?),
    Wire::ConsentTimeout(_) => Refusal::ConsentTimeout,
    Wire::QueueFull(full) if full.consents => Refusal::TooManyConsents {
        lock: parse_lock_name("QueueFull.lock", &full.lock)?,
        consents_max: full.waiters_max,
    },
    Wire::Closed(v1::ClosedLock { lock, moved: Some(moved), .. }) => Refusal::Moved {
        lock: parse_lock_name("ClosedLock.lock", &lock)?,
        slot: moved.try_into()?,
    },
    Wire::TooManyClaims(v1::TooManyClaims { claims_max, table_full: Some(full), .. }) => {
        Refusal::TableFull {
            quota_bytes: full.quota_bytes,
            own_bytes: full.own_bytes,
            own_claims: claims_max,
        }
    }
});

convert_struct!(WaitEdge <=> v1::WaitEdge { lock, waiter, blocker, blocker_holds });
