//! Messages about delegations, for the network and the disk.

use super::claim::{decode_end_cause, decode_grant, decode_mode, encode_mode};
use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_token,
    require,
};
use crate::{disk, v1};
use sidelock_table::command::{DelegationReturn, EndedClaim, Operation, RetainedClaim};
use sidelock_table::id::{Revision, Seq, SessionId, Token, TokenBlock};
use sidelock_table::reply::{DelegationGrant, OperationReply};
use sidelock_table::state::delegation_state::{DelegationState, Recall, WaitReason};
use sidelock_table::views::session_snapshot::DelegationSnapshot;

impl From<TokenBlock> for v1::TokenBlock {
    fn from(block: TokenBlock) -> Self {
        Self {
            first: block.first().map_or(0, Token::get),
            len: block.len(),
        }
    }
}

impl TryFrom<v1::TokenBlock> for TokenBlock {
    type Error = ConvertError;

    fn try_from(block: v1::TokenBlock) -> ConvertResult<Self> {
        if block.len == 0 {
            return Ok(Self::default());
        }
        match Self::new(block.first, block.len) {
            Some(block) => Ok(block),
            None => invalid("TokenBlock.first", FieldProblem::Range),
        }
    }
}

impl From<&RetainedClaim> for v1::RetainedClaim {
    fn from(retained: &RetainedClaim) -> Self {
        let (mode, permits, limit) = encode_mode(retained.mode);
        Self {
            info: Some((&retained.info).into()),
            mode: mode.into(),
            permits,
            limit,
            token: retained.token.get(),
            metadata: retained.metadata.clone(),
            waited_ms: retained.waited_ms,
            granted_at_ms: retained.granted_at_ms,
            held_ms: retained.held_ms,
        }
    }
}

impl TryFrom<v1::RetainedClaim> for RetainedClaim {
    type Error = ConvertError;

    fn try_from(retained: v1::RetainedClaim) -> ConvertResult<Self> {
        Ok(Self {
            info: require("RetainedClaim.info", retained.info)?.try_into()?,
            mode: decode_mode(
                "RetainedClaim.mode",
                retained.mode,
                retained.permits,
                retained.limit,
            )?,
            token: parse_token("RetainedClaim.token", retained.token)?,
            metadata: retained.metadata,
            waited_ms: retained.waited_ms,
            granted_at_ms: retained.granted_at_ms,
            held_ms: retained.held_ms,
        })
    }
}

impl From<&EndedClaim> for v1::EndedClaim {
    fn from(end: &EndedClaim) -> Self {
        let (mode, permits, limit) = encode_mode(end.mode);
        Self {
            info: Some((&end.info).into()),
            mode: mode.into(),
            permits,
            limit,
            token: end.token.get(),
            cause: v1::EndCause::from(end.cause).into(),
            waited_ms: end.waited_ms,
            granted_at_ms: end.granted_at_ms,
            held_ms: end.held_ms,
        }
    }
}

impl TryFrom<v1::EndedClaim> for EndedClaim {
    type Error = ConvertError;

    fn try_from(end: v1::EndedClaim) -> ConvertResult<Self> {
        Ok(Self {
            info: require("EndedClaim.info", end.info)?.try_into()?,
            mode: decode_mode("EndedClaim.mode", end.mode, end.permits, end.limit)?,
            token: parse_token("EndedClaim.token", end.token)?,
            cause: decode_end_cause("EndedClaim.cause", end.cause)?,
            waited_ms: end.waited_ms,
            granted_at_ms: end.granted_at_ms,
            held_ms: end.held_ms,
        })
    }
}

impl From<&DelegationReturn> for v1::DelegationReturn {
    fn from(returned: &DelegationReturn) -> Self {
        Self {
            delegation: returned.delegation.0,
            newest_token: returned.newest_token.map_or(0, Token::get),
            newest_exclusive_token: returned.newest_exclusive_token.map_or(0, Token::get),
            grant_count: returned.grant_count,
            sent_at_ms: returned.sent_at_ms,
            retained: encode_all(&returned.retained),
            ended: encode_all(&returned.ended),
            more: returned.has_more,
        }
    }
}

impl TryFrom<v1::DelegationReturn> for DelegationReturn {
    type Error = ConvertError;

    fn try_from(returned: v1::DelegationReturn) -> ConvertResult<Self> {
        let newest = |field, raw| match raw {
            0 => Ok(None),
            raw => parse_token(field, raw).map(Some),
        };
        Ok(Self {
            delegation: Seq(returned.delegation),
            newest_token: newest("DelegationReturn.newest_token", returned.newest_token)?,
            newest_exclusive_token: newest(
                "DelegationReturn.newest_exclusive_token",
                returned.newest_exclusive_token,
            )?,
            grant_count: returned.grant_count,
            sent_at_ms: returned.sent_at_ms,
            retained: decode_all(returned.retained)?,
            ended: decode_all(returned.ended)?,
            has_more: returned.more,
        })
    }
}

/// The message of an operation about a delegation; `None` for one about a plain claim.
pub(super) fn encode_operation(operation: &Operation) -> Option<v1::operation::Operation> {
    use v1::operation::Operation as Wire;
    Some(match operation {
        Operation::Delegate {
            acquire,
            block_size,
        } => Wire::Delegate(v1::Delegate {
            acquire: Some(acquire.into()),
            block_size: *block_size,
        }),
        Operation::ReturnDelegation(returned) => Wire::ReturnDelegation(returned.into()),
        Operation::ReportInUse { delegation, info } => Wire::ReportInUse(v1::ReportInUse {
            delegation: delegation.0,
            info: Some(info.into()),
        }),
        Operation::RefillTokens {
            delegation,
            block_size,
        } => Wire::RefillTokens(v1::RefillTokens {
            delegation: delegation.0,
            block_size: *block_size,
        }),
        Operation::ReassignWaiter { claim, info } => Wire::ReassignWaiter(v1::ReassignWaiter {
            claim: claim.0,
            info: Some(info.into()),
        }),
        Operation::Acquire(_)
        | Operation::AcquireReserved { .. }
        | Operation::Release(_)
        | Operation::KeepMinHold(_)
        | Operation::SetValue { .. }
        | Operation::CloseSession
        | Operation::Denied(_) => return None,
    })
}

impl TryFrom<v1::Delegate> for Operation {
    type Error = ConvertError;

    fn try_from(message: v1::Delegate) -> ConvertResult<Self> {
        Ok(Self::Delegate {
            acquire: require("Delegate.acquire", message.acquire)?.try_into()?,
            block_size: message.block_size,
        })
    }
}

impl TryFrom<v1::ReportInUse> for Operation {
    type Error = ConvertError;

    fn try_from(report: v1::ReportInUse) -> ConvertResult<Self> {
        Ok(Self::ReportInUse {
            delegation: Seq(report.delegation),
            info: require("ReportInUse.info", report.info)?.try_into()?,
        })
    }
}

impl TryFrom<v1::ReassignWaiter> for Operation {
    type Error = ConvertError;

    fn try_from(message: v1::ReassignWaiter) -> ConvertResult<Self> {
        Ok(Self::ReassignWaiter {
            claim: Seq(message.claim),
            info: require("ReassignWaiter.info", message.info)?.try_into()?,
        })
    }
}

impl From<&DelegationGrant> for v1::Delegated {
    fn from(delegated: &DelegationGrant) -> Self {
        Self {
            grant: Some((&delegated.grant).into()),
            block: Some(delegated.block.into()),
        }
    }
}

pub(super) fn decode_delegated(
    session: SessionId,
    delegated: v1::Delegated,
) -> ConvertResult<DelegationGrant> {
    Ok(DelegationGrant {
        grant: decode_grant(session, require("Delegated.grant", delegated.grant)?)?,
        block: require("Delegated.block", delegated.block)?.try_into()?,
    })
}

/// The message of a reply about a delegation; `None` for one about a plain claim.
pub(super) fn encode_reply(reply: &OperationReply) -> Option<v1::operation_reply::Outcome> {
    use v1::operation_reply::Outcome as Wire;
    Some(match reply {
        OperationReply::Delegated(delegated) => Wire::Delegated(delegated.into()),
        OperationReply::Returned {
            revision,
            is_retained,
        } => Wire::Returned(v1::Returned {
            revision: revision.0,
            is_retained: *is_retained,
        }),
        OperationReply::Refilled(block) => Wire::Refilled(v1::Refilled {
            block: block.map(Into::into),
        }),
        OperationReply::Acknowledged => Wire::Acknowledged(v1::Acknowledged {}),
        OperationReply::Granted(_)
        | OperationReply::Queued { .. }
        | OperationReply::Refused(_)
        | OperationReply::Ended { .. }
        | OperationReply::ValueSet(_)
        | OperationReply::SessionClosed => return None,
    })
}

impl From<v1::Returned> for OperationReply {
    fn from(returned: v1::Returned) -> Self {
        Self::Returned {
            revision: Revision(returned.revision),
            is_retained: returned.is_retained,
        }
    }
}

impl TryFrom<v1::Refilled> for OperationReply {
    type Error = ConvertError;

    fn try_from(refilled: v1::Refilled) -> ConvertResult<Self> {
        let block = refilled.block.map(TokenBlock::try_from).transpose()?;
        Ok(Self::Refilled(block))
    }
}

/// The delegation of an attached claim; `None` for a claim without one.
pub(super) fn decode_attached(
    claim: &v1::AttachedClaim,
) -> ConvertResult<Option<DelegationSnapshot>> {
    let Some(block) = claim.block else {
        return Ok(None);
    };
    Ok(Some(DelegationSnapshot {
        block: block.try_into()?,
        recalled: claim.recalled,
        usage_requested: claim.usage_requested,
    }))
}

impl From<WaitReason> for disk::WaitReason {
    fn from(wait_reason: WaitReason) -> Self {
        match wait_reason {
            WaitReason::Lock => Self::Lock,
            WaitReason::UsageReport => Self::UsageReport,
            WaitReason::LimitCheck => Self::LimitCheck,
        }
    }
}

impl From<&DelegationState> for disk::DelegationState {
    fn from(delegation: &DelegationState) -> Self {
        use disk::delegation_state::State as Wire;
        let state = match delegation {
            DelegationState::Requested {
                block_size,
                wait_reason,
            } => Wire::Requested(disk::RequestedDelegation {
                block_size: *block_size,
                wait_reason: disk::WaitReason::from(*wait_reason).into(),
            }),
            DelegationState::Granted { block, recall } => {
                let (stage, user) = match recall {
                    Recall::None => (disk::RecallStage::None, None),
                    Recall::Requested => (disk::RecallStage::Requested, None),
                    Recall::UsageRequested => (disk::RecallStage::UsageRequested, None),
                    Recall::InUse(user) => (disk::RecallStage::InUse, Some(user)),
                };
                Wire::Granted(disk::GrantedDelegation {
                    block: Some((*block).into()),
                    recall: stage.into(),
                    local_holder: user.map(|user| v1::ClaimInfo::from(&**user)),
                })
            }
        };
        Self { state: Some(state) }
    }
}

impl TryFrom<disk::DelegationState> for DelegationState {
    type Error = ConvertError;

    fn try_from(delegation: disk::DelegationState) -> ConvertResult<Self> {
        use disk::delegation_state::State as Wire;
        Ok(match require("DelegationState.state", delegation.state)? {
            Wire::Requested(requested) => Self::Requested {
                block_size: requested.block_size,
                wait_reason: match disk::WaitReason::try_from(requested.wait_reason) {
                    Ok(disk::WaitReason::Lock) => WaitReason::Lock,
                    Ok(disk::WaitReason::UsageReport) => WaitReason::UsageReport,
                    Ok(disk::WaitReason::LimitCheck) => WaitReason::LimitCheck,
                    Err(_) => {
                        return invalid("RequestedDelegation.wait_reason", FieldProblem::Range);
                    }
                },
            },
            Wire::Granted(granted) => Self::Granted {
                block: require("GrantedDelegation.block", granted.block)?.try_into()?,
                recall: match disk::RecallStage::try_from(granted.recall) {
                    Ok(disk::RecallStage::None) => Recall::None,
                    Ok(disk::RecallStage::Requested) => Recall::Requested,
                    Ok(disk::RecallStage::UsageRequested) => Recall::UsageRequested,
                    Ok(disk::RecallStage::InUse) => {
                        let user = require("GrantedDelegation.local_holder", granted.local_holder)?;
                        Recall::InUse(Box::new(user.try_into()?))
                    }
                    Err(_) => return invalid("GrantedDelegation.recall", FieldProblem::Missing),
                },
            },
        })
    }
}
