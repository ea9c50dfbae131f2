//! A claim that awaits consent, and who may vote about it.

use std::sync::Arc;

use super::shown_id::with_shown_id;
use crate::claim::ClaimSummary;
use crate::command::{ConsentRule, Take};
use crate::id::{ClaimRef, Revision};
use crate::state::claim_counts::QuotaKey;
use crate::team::{Team, TeamClaimId};
use sidelock_mutants::{self as mutants, Mutant};

/// A claim that awaits consent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingConsent {
    /// The reference that the claim will have.
    pub claim: ClaimRef,
    /// With the whole claim id.
    pub take: Take,
    /// The team that has the id.
    pub team: Team,
    /// The identity that must not vote.
    pub claimant: Arc<str>,
    /// As it was when the claim was requested.
    pub rule: ConsentRule,
    /// The prefixes of the policies against whose `claims_max` the claim counts. Empty without
    /// [`crate::version::Feature::CountedConsents`].
    pub quota_prefixes: Vec<Arc<str>>,
    /// The identities that have agreed.
    pub given: Vec<Arc<str>>,
    /// The revision of the request. The time for the decision counts from here.
    pub since: Revision,
    /// The revision of the last vote.
    pub changed_at: Revision,
}

impl PendingConsent {
    pub(super) fn id(&self) -> TeamClaimId {
        TeamClaimId::new(&self.team, self.take.id())
    }

    pub(crate) fn quotas(&self) -> Vec<QuotaKey> {
        let quota = |prefix: &Arc<str>| (self.claimant.clone(), prefix.clone());
        self.quota_prefixes.iter().map(quota).collect()
    }

    /// The claim as others see it.
    pub fn summary(&self) -> ClaimSummary {
        ClaimSummary {
            claim: self.claim,
            info: with_shown_id(&self.take.acquire, self.claim).info,
            identity: self.claimant.clone(),
        }
    }

    /// The claim for its validators, who must not know the whole id.
    pub fn without_id(&self) -> Self {
        let mut shown = self.clone();
        shown.take.acquire.info = self.summary().info;
        shown
    }

    /// Whether this identity may decide, and has not yet.
    pub fn awaits_vote_of(&self, identity: &Arc<str>) -> bool {
        self.check_vote(identity).is_ok()
    }

    /// # Errors
    /// The reason why the vote does not count.
    pub(super) fn check_vote(&self, identity: &Arc<str>) -> Result<(), VoteReply> {
        if self.claimant == *identity && !mutants::is_active(Mutant::ClaimantConsents) {
            return Err(VoteReply::OwnClaim);
        }
        let mut validators = self.rule.validators.iter();
        if !validators.any(|pattern| matches_pattern(pattern, identity)) {
            return Err(VoteReply::NotValidator);
        }
        match self.given.contains(identity) && !mutants::is_active(Mutant::VotesCountTwice) {
            true => Err(VoteReply::AlreadyVoted),
            false => Ok(()),
        }
    }
}

fn matches_pattern(pattern: &str, identity: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => identity.starts_with(prefix),
        None => pattern == identity,
    }
}

/// Whether a vote counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoteReply {
    Counted,
    /// No claim with this shown id awaits consent.
    UnknownClaim,
    /// The identity is no validator of this claim.
    NotValidator,
    /// Nobody can agree to a claim of its own.
    OwnClaim,
    AlreadyVoted,
}
