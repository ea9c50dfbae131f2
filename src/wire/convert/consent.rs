//! Consent: rules, votes and claims that await it.

use super::claim::claim_ref;
use super::error::{ConvertError, ConvertResult, FieldProblem, invalid, parse_claim_id, require};
use crate::v1;
use sidelock_table::command::{ConsentRule, ConsentVote};
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::id::{Revision, SessionId};
use sidelock_table::reply::VoteReply;

impl From<&ConsentRule> for v1::ConsentRule {
    fn from(rule: &ConsentRule) -> Self {
        let validators = rule.validators.iter();
        Self {
            validators: validators.map(ToString::to_string).collect(),
            needed: rule.needed,
            within_ms: rule.within_ms,
        }
    }
}

impl From<v1::ConsentRule> for ConsentRule {
    fn from(rule: v1::ConsentRule) -> Self {
        Self {
            validators: rule.validators.into_iter().map(Into::into).collect(),
            needed: rule.needed,
            within_ms: rule.within_ms,
        }
    }
}

impl From<&ConsentVote> for v1::ConsentVote {
    fn from(vote: &ConsentVote) -> Self {
        Self {
            claim_id: vote.claim_id.to_string(),
            identity: vote.identity.to_string(),
            approves: vote.approves,
            reason: vote.reason.to_string(),
        }
    }
}

impl TryFrom<v1::ConsentVote> for ConsentVote {
    type Error = ConvertError;

    fn try_from(vote: v1::ConsentVote) -> ConvertResult<Self> {
        Ok(Self {
            claim_id: parse_claim_id("ConsentVote.claim_id", &vote.claim_id)?,
            identity: vote.identity.into(),
            approves: vote.approves,
            reason: vote.reason.into(),
        })
    }
}

impl From<VoteReply> for v1::VoteOutcome {
    fn from(reply: VoteReply) -> Self {
        match reply {
            VoteReply::Counted => Self::Counted,
            VoteReply::UnknownClaim => Self::UnknownClaim,
            VoteReply::NotValidator => Self::NotValidator,
            VoteReply::OwnClaim => Self::OwnClaim,
            VoteReply::AlreadyVoted => Self::AlreadyVoted,
        }
    }
}

pub(super) fn decode_vote_reply(raw: i32) -> ConvertResult<VoteReply> {
    match v1::VoteOutcome::try_from(raw) {
        Ok(v1::VoteOutcome::Counted) => Ok(VoteReply::Counted),
        Ok(v1::VoteOutcome::UnknownClaim) => Ok(VoteReply::UnknownClaim),
        Ok(v1::VoteOutcome::NotValidator) => Ok(VoteReply::NotValidator),
        Ok(v1::VoteOutcome::OwnClaim) => Ok(VoteReply::OwnClaim),
        Ok(v1::VoteOutcome::AlreadyVoted) => Ok(VoteReply::AlreadyVoted),
        Ok(v1::VoteOutcome::Unspecified) | Err(_) => {
            invalid("DurableReply.voted", FieldProblem::Range)
        }
    }
}

impl From<&PendingConsent> for v1::PendingConsent {
    fn from(pending: &PendingConsent) -> Self {
        Self {
            session: pending.claim.session.0,
            seq: pending.claim.seq.0,
            take: Some((&pending.take).into()),
            claimant: pending.claimant.to_string(),
            rule: Some((&pending.rule).into()),
            given: pending.given.iter().map(ToString::to_string).collect(),
            since: pending.since.0,
            changed_at: pending.changed_at.0,
        }
    }
}

impl TryFrom<v1::PendingConsent> for PendingConsent {
    type Error = ConvertError;

    fn try_from(pending: v1::PendingConsent) -> ConvertResult<Self> {
        Ok(Self {
            claim: claim_ref(SessionId(pending.session), pending.seq),
            take: require("PendingConsent.take", pending.take)?.try_into()?,
            claimant: pending.claimant.into(),
            rule: require("PendingConsent.rule", pending.rule)?.into(),
            given: pending.given.into_iter().map(Into::into).collect(),
            since: Revision(pending.since),
            changed_at: Revision(pending.changed_at),
        })
    }
}
