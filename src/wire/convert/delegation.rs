//! Messages about delegations, for the network and the disk.

use super::claim::decode_grant;
use super::error::{ConvertError, ConvertResult, FieldProblem, invalid, require};
use super::field::{Field, zero_if_none};
use crate::{
    convert_enum, convert_oneof, convert_struct, convert_wrapper, disk, message_field, v1,
};
use sidelock_table::command::{
    DelegationReturn, EndedClaim, RetainedClaim, ServedWaiter, TurnReport,
};
use sidelock_table::id::{Seq, SessionId, Token, TokenBlock};
use sidelock_table::reply::DelegationGrant;
use sidelock_table::state::delegation_state::{DelegationState, Recall, WaitReason};
use sidelock_table::views::session_snapshot::DelegationSnapshot;

impl From<&TokenBlock> for v1::TokenBlock {
    fn from(block: &TokenBlock) -> Self {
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

message_field!(TokenBlock <=> v1::TokenBlock);

convert_struct!(RetainedClaim <=> v1::RetainedClaim {
    info,
    mode: mode + permits + limit,
    token,
    metadata,
    waited_ms,
    granted_at_ms,
    held_ms,
});

convert_struct!(EndedClaim <=> v1::EndedClaim {
    info,
    mode: mode + permits + limit,
    token,
    cause,
    waited_ms,
    granted_at_ms,
    held_ms,
});

convert_struct!(DelegationReturn <=> v1::DelegationReturn {
    delegation,
    newest_token as zero_if_none,
    newest_exclusive_token as zero_if_none,
    grant_count,
    sent_at_ms,
    retained,
    ended,
    has_more: more,
});

convert_struct!(TurnReport <=> v1::TurnReport { turn, turn_age_ms, ended, next });

convert_struct!(ServedWaiter <=> v1::ServedWaiter { claim, token, waited_ms });

impl From<&DelegationGrant> for v1::Delegated {
    fn from(delegated: &DelegationGrant) -> Self {
        Self {
            grant: Some((&delegated.grant).into()),
            block: delegated.block.encode(),
            turn: delegated.turn.iter().map(|seq| seq.0).collect(),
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
        turn: delegated.turn.into_iter().map(Seq).collect(),
    })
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

convert_enum!(WaitReason <=> disk::WaitReason, else Range { Lock, UsageReport, LimitCheck });

convert_wrapper!(DelegationState <=> disk::DelegationState.state, else Missing);

convert_oneof!(DelegationState <=> disk::delegation_state::State, in DelegationState {
    Requested { block_size, wait_reason } <=> Requested(disk::RequestedDelegation),
    Granted { block, recall: recall + local_holder } <=> Granted(disk::GrantedDelegation),
});

impl Field<(i32, Option<v1::ClaimInfo>)> for Recall {
    fn encode(&self) -> (i32, Option<v1::ClaimInfo>) {
        let (stage, user) = match self {
            Recall::None => (disk::RecallStage::None, None),
            Recall::Requested => (disk::RecallStage::Requested, None),
            Recall::UsageRequested => (disk::RecallStage::UsageRequested, None),
            Recall::InUse(user) => (disk::RecallStage::InUse, user.encode()),
        };
        (stage.into(), user)
    }

    fn decode(
        field: &'static str,
        (stage, user): (i32, Option<v1::ClaimInfo>),
    ) -> ConvertResult<Self> {
        Ok(match disk::RecallStage::try_from(stage) {
            Ok(disk::RecallStage::None) => Recall::None,
            Ok(disk::RecallStage::Requested) => Recall::Requested,
            Ok(disk::RecallStage::UsageRequested) => Recall::UsageRequested,
            Ok(disk::RecallStage::InUse) => {
                Recall::InUse(Field::decode("GrantedDelegation.local_holder", user)?)
            }
            Err(_) => return invalid(field, FieldProblem::Missing),
        })
    }
}
