//! Takes, reads and releases durable claims, and lets validators decide about them.

use std::time::Duration;

use super::call::{ClaimPoll, Progress, Stage, Step};
use super::planner::{Checked, Planner};
use super::rights;
use super::wait::{Wait, WaitEnd, Watched};
use crate::proposals::checked_releases::UNUSED_ATTEMPT;
use sidelock_config::limits::NODE_LONG_POLL_MAX;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::command::{Command, ConsentVote, DurableRelease, Take};
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::id::{ClaimId, Revision};
use sidelock_table::reply::{DurableReply, VoteReply};
use sidelock_table::version::Feature;
use sidelock_wire::v1::QueryError;

/// A long poll behind other waiters first waits this long. On a hot lock, a commit then saves it a round of heartbeats.
const COMMIT_WAIT: Duration = Duration::from_millis(50);

impl Planner<'_> {
    pub(super) fn take(&mut self, request: &Take) -> Checked<Step> {
        let locks = &request.acquire.locks;
        if rights::first_denied(&self.caller.rights, locks).is_some() {
            return Ok(Step::Fail(QueryError::Forbidden));
        }
        if request.hold_max_ms.is_some() {
            let context = "a durable claim cannot have `max_hold_ms` yet: ";
            self.require_feature(Feature::ClaimHoldLimits, context)?;
        }
        let hold_max_ms = self.table.hold_max_of(locks, request.hold_max_ms);
        let take = Take {
            ttl_ms: request.ttl_ms.min(hold_max_ms.unwrap_or(u32::MAX)),
            session: self.require_session()?,
            ..request.clone()
        };
        self.propose(Command::Take(Box::new(take)), Stage::Taking)
    }

    /// Reads a claim once it has changed since revision `after`, at the latest after `wait_ms`.
    pub(super) fn get(
        &mut self,
        id: &ClaimId,
        after: Revision,
        wait_ms: u32,
        progress: &Progress,
    ) -> Checked<Step> {
        let wait = Duration::from_millis(wait_ms.into());
        if wait > COMMIT_WAIT
            && let Progress::Arrived | Progress::Waited(WaitEnd::Changed) = progress
            && let Some(view) = self.table.durable_view(&self.likely_claim(id))
            && let DurableStage::Waiting { ahead: 1.., .. } = view.stage
            && view.revision <= after
        {
            let subject = Watched::Claim(view.claim.claim);
            return Ok(Step::Wait(Wait::new(subject, self.arrived + COMMIT_WAIT)));
        }
        self.require_confirmation()?;
        let id = self.find_claim(id)?;
        self.require_served(&id)?;
        let until = (self.arrived + wait).min(self.now + NODE_LONG_POLL_MAX);
        let poll = ClaimPoll { id, after, until };
        let step = self.poll(&poll, true);
        self.next_stage = Some(Stage::Polling(poll));
        Ok(step)
    }

    pub(super) fn poll(&self, poll: &ClaimPoll, may_wait: bool) -> Step {
        let Some(mut view) = self.table.durable_view(&poll.id) else {
            return Step::Reply(DurableReply::Unknown);
        };
        if let Some(claim) = self.table.durable_claim(&poll.id)
            && may_wait
            && view.revision <= poll.after
            && self.now < poll.until
        {
            return Step::Wait(Wait::new(Watched::Claim(claim), poll.until));
        }
        self.fill_lease_left(&mut view);
        Step::Reply(DurableReply::Found(view))
    }

    /// The table shows the whole lease.
    pub(super) fn fill_lease_left(&self, view: &mut DurableView) {
        if let Some(lease) = self.lease(view.claim.claim) {
            view.left_ms = view.left_ms.min(lease.left_ms);
        }
    }

    /// The request for an unknown id may still be on its way into the table, and its locks decide who may release it. So a
    /// release without effect goes first, which the queue keeps behind that request: rule N1.
    pub(super) fn release(&mut self, mut release: DurableRelease) -> Checked<Step> {
        if release.attempt.is_some() && self.attempt_of(&release.id) != release.attempt {
            return self.give_back_unseen(release);
        }
        let id = self.find_claim(&release.id)?;
        let checked_claim = self.table.last_claim_with(&id);
        release.team = id.team;
        // The attempt of a give-back names its claim.
        if release.attempt.is_some() || mutants::is_active(Mutant::ReleaseCrossesTeams) {
            return self.propose(Command::ReleaseDurable(release), Stage::Proposed);
        }
        release.checked_claim = checked_claim;
        let proposed = DurableRelease {
            attempt: checked_claim.is_none().then_some(UNUSED_ATTEMPT),
            ..release.clone()
        };
        self.propose(Command::ReleaseDurable(proposed), Stage::Releasing(release))
    }

    fn attempt_of(&self, id: &ClaimId) -> Option<u64> {
        Some(self.table.durable_view(&self.likely_claim(id))?.attempt)
    }

    /// The request to undo may still be on its way into the table. Whoever has its id now is not affected, so that claim's team
    /// and locks do not matter: rule D5.
    fn give_back_unseen(&mut self, mut release: DurableRelease) -> Checked<Step> {
        self.require_confirmation()?;
        release.team = self.require_team(&release.id)?;
        self.propose(Command::ReleaseDurable(release), Stage::Proposed)
    }

    pub(super) fn vote(&mut self, mut vote: ConsentVote) -> Checked<Step> {
        vote.identity = self.require_validator()?.clone();
        let Some(claim_id) = self.table.resolve_vote_id(&vote.claim_id) else {
            return Ok(Step::Reply(DurableReply::Voted(VoteReply::UnknownClaim)));
        };
        vote.claim_id = claim_id;
        self.propose(Command::Vote(vote), Stage::Proposed)
    }

    /// The claims about which the caller may decide, oldest first, with their shown ids only.
    pub(super) fn list_consents(&self) -> Checked<Step> {
        let (identity, table) = (self.require_validator()?, self.table);
        let all = table.pending_consents();
        let mut open: Vec<_> = all.filter(|it| it.awaits_vote_of(identity)).collect();
        open.sort_unstable_by_key(|it| it.since);
        let shown = open.into_iter().map(|it| table.consent_for_validators(it));
        Ok(Step::Reply(DurableReply::Consents(shown.collect())))
    }

    /// Fills in the times of a durable claim that the nodes measure.
    pub(super) fn fill_claim_times(&self, view: &mut DurableView) {
        view.waited_ms = self.leader.times().waited_ms(self.now, view.claim.claim);
        if let DurableStage::Holding { leave_request, .. } = &mut view.stage
            && let Some(request) = leave_request
        {
            request.left_ms = self.time_left(request.left_ms, request.since);
        }
    }
}

/// With slow disks, a request waits for the fsync of the entry before it. That time would otherwise be missing from the promise.
pub(super) fn with_queue_time(mut reply: DurableReply, queued: Duration) -> DurableReply {
    if mutants::is_active(Mutant::QueueTimeUnreported) {
        return reply;
    }
    if let DurableReply::Found(claim) | DurableReply::Renewed(claim) = &mut reply {
        claim.queued_ms = u32::try_from(queued.as_millis()).unwrap_or(0);
    }
    reply
}
