//! Requests of a sidecar: it opens a session, renews it and sends operations.

use super::error::{ConvertError, ConvertResult, FieldProblem, invalid, parse_lock_name};
use super::field::{Field, zero_if_none};
use crate::{convert_oneof, convert_struct, message_field, v1};
use sidelock_table::command::{
    Acquire, KeepMinHold, OpenSession, Operation, Release, Renewal, SequencedOperation,
};
use sidelock_table::id::{Generation, LOCK_NAME_BYTES_MAX, RenewalNumber, Seq, SessionId};

convert_struct!(OpenSession <=> v1::OpenSession, before_decode = prepare_open_session {
    key,
    ttl_ms,
    identity,
    generation,
    principal as zero_if_none,
    name_prefix,
});

fn prepare_open_session(open: &mut v1::OpenSession) -> ConvertResult<()> {
    if open.ttl_ms == 0 {
        return invalid("OpenSession.ttl_ms", FieldProblem::Range);
    }
    if open.name_prefix.len() > LOCK_NAME_BYTES_MAX {
        return invalid("OpenSession.name_prefix", FieldProblem::Length);
    }
    open.generation = open.generation.max(1);
    Ok(())
}

impl From<&Renewal> for v1::Renewal {
    fn from(renewal: &Renewal) -> Self {
        Self {
            session: renewal.session.0,
            generation: renewal.generation.0,
            number: renewal.number.0,
            acked: renewal.acked.0,
            requests_rest: renewal.requests_rest,
        }
    }
}

/// Unlike a conversion of `convert_struct!`, this cannot fail.
impl From<v1::Renewal> for Renewal {
    fn from(renewal: v1::Renewal) -> Self {
        Self {
            session: SessionId(renewal.session),
            generation: Generation(renewal.generation),
            number: RenewalNumber(renewal.number),
            acked: RenewalNumber(renewal.acked),
            requests_rest: renewal.requests_rest,
        }
    }
}

impl From<&SequencedOperation> for v1::Operation {
    fn from(operate: &SequencedOperation) -> Self {
        let (reserved_by, waited_ms) = match &operate.operation {
            Operation::AcquireReserved {
                request, waited_ms, ..
            } => (request.0, *waited_ms),
            _ => (0, 0),
        };
        Self {
            session: operate.session.0,
            generation: operate.generation.0,
            seq: operate.seq.0,
            acked: operate.acked.0,
            traceparent: String::new(),
            tracestate: String::new(),
            reserved_by,
            waited_ms,
            operation: operate.operation.encode(),
        }
    }
}

impl TryFrom<v1::Operation> for SequencedOperation {
    type Error = ConvertError;

    fn try_from(operation: v1::Operation) -> ConvertResult<Self> {
        Ok(Self {
            session: SessionId(operation.session),
            generation: Generation(operation.generation),
            seq: Seq(operation.seq),
            acked: Seq(operation.acked),
            operation: match Operation::decode("Operation.operation", operation.operation)? {
                Operation::Acquire(acquire) if operation.reserved_by > 0 => {
                    Operation::AcquireReserved {
                        acquire,
                        request: Seq(operation.reserved_by),
                        waited_ms: operation.waited_ms,
                    }
                }
                other => other,
            },
        })
    }
}

message_field!(SequencedOperation <=> v1::Operation);

convert_oneof!(Operation <=> v1::operation::Operation, in Operation {
    Acquire(acquire) <=> Acquire,
    Release(release) <=> Release,
    SetValue { claim, value } <=> SetValue(v1::SetValue),
    CloseSession {} <=> CloseSession(v1::CloseSession),
    Delegate { acquire, block_size } <=> Delegate(v1::Delegate),
    ReturnDelegation(return_delegation) <=> ReturnDelegation,
    ReportTurn(report_turn) <=> ReportTurn,
    ReportInUse { delegation, info } <=> ReportInUse(v1::ReportInUse),
    RefillTokens { delegation, block_size } <=> RefillTokens(v1::RefillTokens),
    ReassignWaiter { claim, info } <=> ReassignWaiter(v1::ReassignWaiter),
} encode {
    Operation::AcquireReserved { acquire, .. } => Wire::Acquire(acquire.into()),
    Operation::KeepMinHold(keep) => Wire::Release(keep.into()),
    Operation::Withdraw { claim, waited_ms } => Wire::Release(v1::Release {
        cause: v1::EndCause::Cancelled.into(),
        withdrawn_claim: claim.0,
        waited_ms: *waited_ms,
        ..v1::Release::default()
    }),
    Operation::Denied(lock) => Wire::Denied(v1::Denied { lock: lock.to_string() }),
} decode {
    Wire::Release(release) if release.min_hold_claim > 0 => Operation::KeepMinHold(KeepMinHold {
        claim: Seq(release.min_hold_claim),
        left_ms: release.min_hold_left_ms,
        held_ms: release.held_ms,
    }),
    Wire::Release(release) if release.withdrawn_claim > 0 => Operation::Withdraw {
        claim: Seq(release.withdrawn_claim),
        waited_ms: release.waited_ms,
    },
    Wire::Denied(denied) => Operation::Denied(parse_lock_name("Denied.lock", &denied.lock)?),
});

convert_struct!(Acquire <=> v1::Acquire { info, locks, wait, metadata, value, accepts_turn });

convert_struct!(Release <=> v1::Release {
    claim,
    cause,
    waited_ms,
    held_ms,
    keeps_turn;
    unset min_hold_claim, min_hold_left_ms, withdrawn_claim
});

impl From<&KeepMinHold> for v1::Release {
    fn from(keep: &KeepMinHold) -> Self {
        Self {
            cause: v1::EndCause::Released.into(),
            held_ms: keep.held_ms,
            min_hold_claim: keep.claim.0,
            min_hold_left_ms: keep.left_ms,
            ..Self::default()
        }
    }
}
