//! Replies to the renewals and operations of a session.

use super::claim::decode_grant;
use super::delegation;
use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_lock_name,
    require,
};
use crate::v1;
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
            previous_state: match previous_state {
                PreviousState::Held => v1::PreviousState::Held,
                PreviousState::Waiting => v1::PreviousState::Waiting,
                PreviousState::Gone => v1::PreviousState::Gone,
            }
            .into(),
        }),
        OperationReply::ValueSet(set) => Wire::ValueSet(*set),
        OperationReply::SessionClosed => Wire::Closed(v1::Closed {}),
        of_delegation @ (OperationReply::Delegated(_)
        | OperationReply::Returned { .. }
        | OperationReply::Refilled(_)
        | OperationReply::Acknowledged) => {
            return v1::OperationReply {
                seq: seq.0,
                outcome: delegation::encode_reply(of_delegation),
            };
        }
    };
    v1::OperationReply {
        seq: seq.0,
        outcome: Some(outcome),
    }
}

/// The reply to an operation from a node that does not lead.
pub fn operation_not_leader(seq: Seq) -> v1::OperationReply {
    v1::OperationReply {
        seq: seq.0,
        outcome: Some(v1::operation_reply::Outcome::NotLeader(true)),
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
            previous_state: decode_previous_state(ended.previous_state)?,
        },
        Wire::ValueSet(set) => OperationReply::ValueSet(set),
        Wire::Closed(v1::Closed {}) => OperationReply::SessionClosed,
        Wire::Delegated(delegated) => {
            OperationReply::Delegated(delegation::decode_delegated(session, delegated)?)
        }
        Wire::Returned(returned) => returned.into(),
        Wire::Refilled(refilled) => refilled.try_into()?,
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

fn decode_previous_state(raw: i32) -> ConvertResult<PreviousState> {
    Ok(match v1::PreviousState::try_from(raw) {
        Ok(v1::PreviousState::Held) => PreviousState::Held,
        Ok(v1::PreviousState::Waiting) => PreviousState::Waiting,
        Ok(v1::PreviousState::Gone) => PreviousState::Gone,
        Ok(v1::PreviousState::Unspecified) | Err(_) => {
            return invalid("Ended.previous_state", FieldProblem::Missing);
        }
    })
}

impl From<&Refusal> for v1::Refusal {
    fn from(refusal: &Refusal) -> Self {
        use v1::refusal::Refusal as Wire;
        let refusal = match refusal {
            Refusal::Held {
                lock,
                holder,
                holder_count: holders,
                waiter_count: waiters,
            } => Wire::Held(v1::Held {
                lock: lock.to_string(),
                holder: Some(holder.into()),
                holders: *holders,
                waiters: *waiters,
            }),
            Refusal::LockDelay { lock, delay_ms } => Wire::LockDelay(v1::LockDelay {
                lock: lock.to_string(),
                delay_ms: *delay_ms,
            }),
            Refusal::Deadlock(edges) => Wire::Deadlock(v1::Deadlock {
                edges: encode_all(edges),
            }),
            Refusal::SemaphoreLimit { lock, limit } => Wire::SemaphoreLimit(v1::SemaphoreLimit {
                lock: lock.to_string(),
                limit: *limit,
            }),
            Refusal::QueueFull {
                lock,
                waiters_max,
                policy_prefix: policy,
            } => Wire::QueueFull(v1::QueueFull {
                lock: lock.to_string(),
                waiters_max: *waiters_max,
                policy: policy.to_string(),
                consents: false,
            }),
            // Older sidecars know this message, too.
            Refusal::TooManyConsents { lock, consents_max } => Wire::QueueFull(v1::QueueFull {
                lock: lock.to_string(),
                waiters_max: *consents_max,
                policy: String::new(),
                consents: true,
            }),
            Refusal::Invalid(text) => Wire::Invalid(text.to_string()),
            Refusal::Denied { lock } => Wire::Denied(v1::Denied {
                lock: lock.to_string(),
            }),
            Refusal::ConsentDenied { by, reason } => Wire::ConsentDenied(v1::ConsentDenied {
                by: by.to_string(),
                reason: reason.to_string(),
            }),
            Refusal::ConsentTimeout => Wire::ConsentTimeout(true),
            Refusal::Closed {
                lock,
                prefix,
                reason,
            } => Wire::Closed(v1::ClosedLock {
                lock: lock.to_string(),
                prefix: prefix.to_string(),
                reason: reason.to_string(),
                moved: None,
            }),
            Refusal::Moved { lock, slot } => Wire::Closed(v1::ClosedLock {
                lock: lock.to_string(),
                prefix: lock.to_string(),
                reason: "another cluster serves this lock: upgrade the sidecar".to_owned(),
                moved: Some(slot.into()),
            }),
            Refusal::TooManyClaims {
                claims_max,
                policy_prefix,
            } => Wire::TooManyClaims(v1::TooManyClaims {
                claims_max: *claims_max,
                policy: policy_prefix.to_string(),
                table_full: None,
            }),
            // Older sidecars know this message, too.
            Refusal::TableFull {
                quota_bytes,
                own_bytes,
                own_claims,
            } => Wire::TooManyClaims(v1::TooManyClaims {
                claims_max: *own_claims,
                policy: "the quota of the lock table".to_owned(),
                table_full: Some(v1::TableFull {
                    quota_bytes: *quota_bytes,
                    own_bytes: *own_bytes,
                }),
            }),
            Refusal::LockOrder {
                lock,
                held,
                policy_prefix,
            } => Wire::LockOrder(v1::LockOrderViolation {
                lock: lock.to_string(),
                held: held.to_string(),
                policy: policy_prefix.to_string(),
            }),
        };
        Self {
            refusal: Some(refusal),
        }
    }
}

impl TryFrom<v1::Refusal> for Refusal {
    type Error = ConvertError;

    fn try_from(refusal: v1::Refusal) -> ConvertResult<Self> {
        use v1::refusal::Refusal as Wire;
        Ok(match require("Refusal.refusal", refusal.refusal)? {
            Wire::Held(held) => Self::Held {
                lock: parse_lock_name("Held.lock", &held.lock)?,
                holder: require("Held.holder", held.holder)?.try_into()?,
                holder_count: held.holders,
                waiter_count: held.waiters,
            },
            Wire::LockDelay(closed) => Self::LockDelay {
                lock: parse_lock_name("LockDelay.lock", &closed.lock)?,
                delay_ms: closed.delay_ms,
            },
            Wire::Deadlock(deadlock) => Self::Deadlock(decode_all(deadlock.edges)?),
            Wire::SemaphoreLimit(other) => Self::SemaphoreLimit {
                lock: parse_lock_name("SemaphoreLimit.lock", &other.lock)?,
                limit: other.limit,
            },
            Wire::QueueFull(full) if full.consents => Self::TooManyConsents {
                lock: parse_lock_name("QueueFull.lock", &full.lock)?,
                consents_max: full.waiters_max,
            },
            Wire::QueueFull(full) => Self::QueueFull {
                lock: parse_lock_name("QueueFull.lock", &full.lock)?,
                waiters_max: full.waiters_max,
                policy_prefix: full.policy.into(),
            },
            Wire::Invalid(text) => Self::Invalid(text.into()),
            Wire::Denied(denied) => Self::Denied {
                lock: parse_lock_name("Denied.lock", &denied.lock)?,
            },
            Wire::ConsentDenied(denied) => Self::ConsentDenied {
                by: denied.by.into(),
                reason: denied.reason.into(),
            },
            Wire::ConsentTimeout(_) => Self::ConsentTimeout,
            Wire::Closed(v1::ClosedLock {
                lock,
                moved: Some(moved),
                ..
            }) => Self::Moved {
                lock: parse_lock_name("ClosedLock.lock", &lock)?,
                slot: moved.try_into()?,
            },
            Wire::Closed(closed) => Self::Closed {
                lock: parse_lock_name("ClosedLock.lock", &closed.lock)?,
                prefix: closed.prefix.into(),
                reason: closed.reason.into(),
            },
            Wire::TooManyClaims(v1::TooManyClaims {
                claims_max,
                table_full: Some(full),
                ..
            }) => Self::TableFull {
                quota_bytes: full.quota_bytes,
                own_bytes: full.own_bytes,
                own_claims: claims_max,
            },
            Wire::TooManyClaims(full) => Self::TooManyClaims {
                claims_max: full.claims_max,
                policy_prefix: full.policy.into(),
            },
            Wire::LockOrder(order) => Self::LockOrder {
                lock: parse_lock_name("LockOrderViolation.lock", &order.lock)?,
                held: parse_lock_name("LockOrderViolation.held", &order.held)?,
                policy_prefix: order.policy.into(),
            },
        })
    }
}

impl From<&WaitEdge> for v1::WaitEdge {
    fn from(edge: &WaitEdge) -> Self {
        Self {
            lock: edge.lock.to_string(),
            waiter: Some((&edge.waiter).into()),
            blocker: Some((&edge.blocker).into()),
            blocker_holds: edge.blocker_holds,
        }
    }
}

impl TryFrom<v1::WaitEdge> for WaitEdge {
    type Error = ConvertError;

    fn try_from(edge: v1::WaitEdge) -> ConvertResult<Self> {
        Ok(Self {
            lock: parse_lock_name("WaitEdge.lock", &edge.lock)?,
            waiter: require("WaitEdge.waiter", edge.waiter)?.try_into()?,
            blocker: require("WaitEdge.blocker", edge.blocker)?.try_into()?,
            blocker_holds: edge.blocker_holds,
        })
    }
}
