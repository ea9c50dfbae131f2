//! Requests of a sidecar: it opens a session, renews it and sends operations.

use super::claim::decode_end_cause;
use super::delegation;
use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_lock_name,
    parse_session_key, require,
};
use crate::v1;
use sidelock_table::command::{
    Acquire, KeepMinHold, OpenSession, Operation, Release, Renewal, SequencedOperation,
};
use sidelock_table::id::{Generation, RenewalNumber, Seq, SessionId};

impl From<&OpenSession> for v1::OpenSession {
    fn from(open: &OpenSession) -> Self {
        Self {
            key: open.key.0.to_be_bytes().to_vec(),
            ttl_ms: open.ttl_ms,
            identity: open.identity.to_string(),
            generation: open.generation.0,
            principal: open.principal.as_deref().unwrap_or_default().to_owned(),
        }
    }
}

impl TryFrom<v1::OpenSession> for OpenSession {
    type Error = ConvertError;

    fn try_from(open: v1::OpenSession) -> ConvertResult<Self> {
        if open.ttl_ms == 0 {
            return invalid("OpenSession.ttl_ms", FieldProblem::Range);
        }
        Ok(Self {
            key: parse_session_key("OpenSession.key", &open.key)?,
            ttl_ms: open.ttl_ms,
            identity: open.identity.into(),
            generation: Generation(open.generation.max(1)),
            principal: (!open.principal.is_empty()).then(|| open.principal.into()),
        })
    }
}

impl From<&Renewal> for v1::Renewal {
    fn from(renewal: &Renewal) -> Self {
        Self {
            session: renewal.session.0,
            generation: renewal.generation.0,
            number: renewal.number.0,
            acked: renewal.acked.0,
        }
    }
}

impl From<v1::Renewal> for Renewal {
    fn from(renewal: v1::Renewal) -> Self {
        Self {
            session: SessionId(renewal.session),
            generation: Generation(renewal.generation),
            number: RenewalNumber(renewal.number),
            acked: RenewalNumber(renewal.acked),
        }
    }
}

impl From<&SequencedOperation> for v1::Operation {
    fn from(operate: &SequencedOperation) -> Self {
        use v1::operation::Operation as Wire;
        Self {
            session: operate.session.0,
            generation: operate.generation.0,
            seq: operate.seq.0,
            acked: operate.acked.0,
            traceparent: String::new(),
            tracestate: String::new(),
            reserved_by: if let Operation::AcquireReserved { request, .. } = &operate.operation {
                request.0
            } else {
                0
            },
            waited_ms: if let Operation::AcquireReserved { waited_ms, .. } = &operate.operation {
                *waited_ms
            } else {
                0
            },
            operation: match &operate.operation {
                Operation::Acquire(acquire) | Operation::AcquireReserved { acquire, .. } => {
                    Some(Wire::Acquire(acquire.into()))
                }
                Operation::Release(release) => Some(Wire::Release(release.into())),
                Operation::KeepMinHold(keep) => Some(Wire::Release(keep.into())),
                Operation::SetValue { claim, value } => Some(Wire::SetValue(v1::SetValue {
                    claim: claim.0,
                    value: value.to_string(),
                })),
                Operation::CloseSession => Some(Wire::CloseSession(v1::CloseSession {})),
                Operation::Denied(lock) => Some(Wire::Denied(v1::Denied {
                    lock: lock.to_string(),
                })),
                of_delegation @ (Operation::Delegate { .. }
                | Operation::ReturnDelegation(_)
                | Operation::ReportInUse { .. }
                | Operation::RefillTokens { .. }
                | Operation::ReassignWaiter { .. }) => delegation::encode_operation(of_delegation),
            },
        }
    }
}

impl TryFrom<v1::Operation> for SequencedOperation {
    type Error = ConvertError;

    fn try_from(operation: v1::Operation) -> ConvertResult<Self> {
        use v1::operation::Operation as Wire;
        Ok(Self {
            session: SessionId(operation.session),
            generation: Generation(operation.generation),
            seq: Seq(operation.seq),
            acked: Seq(operation.acked),
            operation: match require("Operation.operation", operation.operation)? {
                Wire::Acquire(acquire) if operation.reserved_by > 0 => Operation::AcquireReserved {
                    acquire: acquire.try_into()?,
                    request: Seq(operation.reserved_by),
                    waited_ms: operation.waited_ms,
                },
                Wire::Acquire(acquire) => Operation::Acquire(acquire.try_into()?),
                Wire::Release(release) if release.min_hold_claim > 0 => {
                    Operation::KeepMinHold(KeepMinHold {
                        claim: Seq(release.min_hold_claim),
                        left_ms: release.min_hold_left_ms,
                        held_ms: release.held_ms,
                    })
                }
                Wire::Release(release) => Operation::Release(release.try_into()?),
                Wire::SetValue(set) => Operation::SetValue {
                    claim: Seq(set.claim),
                    value: set.value.into(),
                },
                Wire::CloseSession(v1::CloseSession {}) => Operation::CloseSession,
                Wire::Denied(denied) => {
                    Operation::Denied(parse_lock_name("Denied.lock", &denied.lock)?)
                }
                Wire::Delegate(delegate) => delegate.try_into()?,
                Wire::ReturnDelegation(returned) => {
                    Operation::ReturnDelegation(returned.try_into()?)
                }
                Wire::ReportInUse(report) => report.try_into()?,
                Wire::RefillTokens(refill) => Operation::RefillTokens {
                    delegation: Seq(refill.delegation),
                    block_size: refill.block_size,
                },
                Wire::ReassignWaiter(reassign) => reassign.try_into()?,
            },
        })
    }
}

impl From<&Acquire> for v1::Acquire {
    fn from(acquire: &Acquire) -> Self {
        Self {
            info: Some((&acquire.info).into()),
            locks: encode_all(&acquire.locks),
            wait: acquire.wait,
            metadata: acquire.metadata.clone(),
            value: acquire.value.as_deref().map(str::to_owned),
        }
    }
}

impl TryFrom<v1::Acquire> for Acquire {
    type Error = ConvertError;

    fn try_from(acquire: v1::Acquire) -> ConvertResult<Self> {
        Ok(Self {
            info: require("Acquire.info", acquire.info)?.try_into()?,
            locks: decode_all(acquire.locks)?,
            wait: acquire.wait,
            metadata: acquire.metadata,
            value: acquire.value.map(Into::into),
        })
    }
}

impl From<&Release> for v1::Release {
    fn from(release: &Release) -> Self {
        Self {
            claim: release.claim.0,
            cause: v1::EndCause::from(release.cause).into(),
            waited_ms: release.waited_ms,
            held_ms: release.held_ms,
            ..Self::default()
        }
    }
}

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

impl TryFrom<v1::Release> for Release {
    type Error = ConvertError;

    fn try_from(release: v1::Release) -> ConvertResult<Self> {
        Ok(Self {
            claim: Seq(release.claim),
            cause: decode_end_cause("Release.cause", release.cause)?,
            waited_ms: release.waited_ms,
            held_ms: release.held_ms,
        })
    }
}
