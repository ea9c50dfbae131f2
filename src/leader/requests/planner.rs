//! What one decision about a call can see, and the checks that several kinds of calls share.

use std::sync::Arc;

use super::call::{Caller, Stage, Step};
use super::rights;
use crate::proposals::next_entry::Proposal;
use crate::state::Leader;
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::Command;
use sidelock_table::durable::lease::Lease;
use sidelock_table::durable::view::DurableStage;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::id::{ClaimId, ClaimRef, Revision, SessionId};
use sidelock_table::reply::{DurableReply, Refusal};
use sidelock_table::state::lock_table::ClaimStage;
use sidelock_table::team::{Team, TeamClaimId};
use sidelock_table::version::Feature;
use sidelock_wire::v1::QueryError;

const UNFINISHED_UPGRADE: &str =
    "some nodes may run an earlier release: finish the upgrade with `sidelock cluster finalize`";

/// The result of a check. If the call cannot go on yet, or not at all, this is the step to take instead.
pub(super) type Checked<T> = Result<T, Box<Step>>;

pub(super) fn instead<T>(step: Step) -> Checked<T> {
    Err(Box::new(step))
}

pub(super) fn invalid<T>(text: String) -> Checked<T> {
    let refusal = Refusal::Invalid(text.into());
    instead(Step::Reply(DurableReply::Refused(refusal)))
}

/// The time and the table do not change during a decision.
pub(super) struct Planner<'a> {
    pub(super) leader: &'a mut Leader,
    pub(super) now: Instant,
    pub(super) table: &'a Table,
    pub(super) caller: &'a Caller,
    pub(super) arrived: Instant,
    /// The table contains everything that was acknowledged before the call arrived.
    pub(super) is_confirmed: bool,
    /// `None` if the call stays in its stage.
    pub(super) next_stage: Option<Stage>,
}

/// The lease of a live durable claim, as this node knows it.
pub(super) struct CurrentLease<'a> {
    pub(super) lease: &'a Lease,
    /// The most that can be left of it.
    pub(super) left_ms: u32,
    /// The most that can be left of the maximum hold time.
    pub(super) hold_left_ms: Option<u32>,
    /// The same without the policies, which may have allowed more when the lease was promised.
    pub(super) stated_hold_left_ms: Option<u32>,
}

impl<'a> Planner<'a> {
    pub(super) fn propose(&mut self, command: Command, next: Stage) -> Checked<Step> {
        self.next_stage = Some(next);
        Ok(Step::Propose(Proposal::Command(command)))
    }

    pub(super) fn require_confirmation(&self) -> Checked<()> {
        match self.is_confirmed {
            true => Ok(()),
            false => instead(Step::ConfirmLeadership),
        }
    }

    /// Never waits for the feature, because the give-back of a waiting request would overtake it. A new cluster has the newest table
    /// version before its first session. `context` begins the text of the refusal.
    pub(super) fn require_feature(&self, feature: Feature, context: &str) -> Checked<()> {
        self.require_session()?;
        match self.table.has(feature) {
            true => Ok(()),
            false => invalid(format!("{context}{UNFINISHED_UPGRADE}")),
        }
    }

    /// A stream without a session has just reached this node, or is about to leave it.
    pub(super) fn require_session(&self) -> Checked<SessionId> {
        match self.caller.session {
            Some(session) => Ok(session),
            None => instead(Step::Fail(QueryError::NotLeader)),
        }
    }

    /// Returns the identity that votes. Validators need no rule, but a valid credential.
    pub(super) fn require_validator(&self) -> Checked<&'a Arc<str>> {
        if self.caller.rights.is_lapsed() {
            return instead(Step::Fail(QueryError::Forbidden));
        }
        self.require_confirmation()?;
        Ok(self.caller.rights.identity().unwrap_or(&self.caller.name))
    }

    /// A sidecar of an earlier release reports its prefix with its session, a moment later. That matters if a team has the id.
    pub(super) fn require_team(&self, id: &ClaimId) -> Checked<Team> {
        if self.caller.team.is_none() && self.table.is_team_id(id) {
            return instead(Step::Fail(QueryError::NoQuorum));
        }
        Ok(self.caller.team.clone().unwrap_or_default())
    }

    /// The claim that the sidecar means, if this node knows all entries.
    pub(super) fn likely_claim(&self, id: &ClaimId) -> TeamClaimId {
        let team = self.caller.team.clone().unwrap_or_default();
        self.table.find_id(&team, id)
    }

    /// Finds the claim that the sidecar means. Whoever knows its id may act on it, if the sidecar may claim all its locks or has
    /// the identity that took it.
    pub(super) fn find_claim(&self, id: &ClaimId) -> Checked<TeamClaimId> {
        let (team, rights) = (self.caller.team.as_ref(), &self.caller.rights);
        let found = self.likely_claim(id);
        let locks = self.table.durable_locks(&found);
        // Only a node that knows all entries can say that the sidecar's team has no claim with an id.
        if locks.is_none() || found.team.has_prefix() && Some(&found.team) != team {
            self.require_confirmation()?;
        }
        self.require_team(id)?;
        let view = || self.table.durable_view(&found);
        if locks.is_some_and(|locks| rights::first_denied(rights, &locks).is_some())
            && !view().is_some_and(|view| rights::has_taken(rights, &view.claim))
        {
            return instead(Step::Fail(QueryError::Forbidden));
        }
        Ok(found)
    }

    /// After a restore, a cluster has durable claims over locks that it does not serve any more. Until an operator has asked the
    /// other clusters where the locks are, nobody knows whether such a claim still counts.
    pub(super) fn require_served(&self, id: &TeamClaimId) -> Checked<()> {
        let placement = self.table.placement();
        let locks = self.table.durable_locks(id).unwrap_or_default();
        let mut slots = locks.iter().map(|lock| HashSlot::of(lock.name.as_str()));
        let Some(cluster) = slots.find_map(|slot| placement.moved(slot)?.to) else {
            return Ok(());
        };
        if placement.fleet().is_some_and(|it| it.own_name == cluster) {
            return instead(Step::Fail(QueryError::NoQuorum));
        }
        // Ended ids stay when their slot moves, and sidecars find them here. A claim that was refused for the move goes on elsewhere.
        let has_moved = |it: &Option<Refusal>| matches!(it, Some(Refusal::Moved { .. }));
        match self.table.durable_view(id).map(|view| view.stage) {
            Some(DurableStage::Ended { refusal, .. }) if !has_moved(&refusal) => Ok(()),
            _ => instead(Step::Reply(DurableReply::Unknown)),
        }
    }

    /// `None` while the claim awaits consent.
    pub(super) fn lease(&self, claim: ClaimRef) -> Option<CurrentLease<'a>> {
        let (record, lease) = (self.table.claim(claim)?, self.table.lease(claim)?);
        let granted_at = match record.stage {
            ClaimStage::Holding { granted_at, .. } => granted_at,
            // The hold begins with the grant.
            ClaimStage::Waiting { .. } => self.table.counters().revision,
        };
        let hold_max_ms = self.table.hold_max_of(&record.locks, lease.hold_max_ms);
        Some(CurrentLease {
            lease,
            left_ms: self.time_left(lease.ttl_ms, lease.renewed_at),
            hold_left_ms: hold_max_ms.map(|ms| self.time_left(ms, granted_at)),
            stated_hold_left_ms: lease.hold_max_ms.map(|ms| self.time_left(ms, granted_at)),
        })
    }

    pub(super) fn time_left(&self, whole_ms: u32, since: Revision) -> u32 {
        self.leader.times().time_left(self.now, whole_ms, since)
    }
}
