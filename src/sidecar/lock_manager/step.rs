//! One input of the lock manager, and everything that follows from it.

use super::drain_stage::DrainStage;
use super::errors::AppErrors;
use super::responses::Responses;
use crate::claims::blockers::Blockers;
use crate::claims::claim::Claim;
use crate::claims::long_queues::LongQueues;
use crate::claims::moving::MovingClaims;
use crate::claims::store::Claims;
use crate::claims::view::claim_view;
use crate::delegations::store::Delegations;
use crate::durable::call_queue::CallQueue;
use crate::durable::give_backs::GiveBacks;
use crate::durable::promises::Promises;
use crate::reads::cache::ReadCache;
use crate::reads::pending::PendingReads;
use crate::recovery::resume::Recovery;
use crate::service::{ClaimError, ClaimView};
use crate::session::cluster_session::ClusterSession;
use crate::session::operation_queue::OperationPurpose;
use crate::telemetry_event::TelemetryLog;
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_queries::NamePrefix;
use sidelock_table::command::Operation;
use sidelock_table::id::Seq;

/// The parts of the lock manager while it handles one call of an app, one message of a node or one timer.
///
/// Every rule that grants, queues or ends a claim is a method of this type. Such a rule only marks the local locks that it
/// changes. They are settled once, when the step is dropped. So no caller can forget that, and no rule is entered again by a
/// grant that it has caused.
pub(super) struct Step<'a> {
    pub now: Instant,
    pub name_prefix: &'a NamePrefix,
    pub memory: &'a MemoryBudget,
    pub claims: &'a mut Claims,
    pub delegations: &'a mut Delegations,
    pub long_queues: &'a mut LongQueues,
    pub blockers: &'a mut Blockers,
    pub moving_claims: &'a mut MovingClaims,
    pub session: &'a mut ClusterSession,
    pub calls: &'a mut CallQueue,
    pub give_backs: &'a mut GiveBacks,
    pub promises: &'a mut Promises,
    pub reads: &'a mut PendingReads,
    pub read_cache: &'a mut ReadCache,
    pub recovery: &'a mut Recovery,
    pub drain: &'a mut DrainStage,
    pub responses: &'a mut Responses,
    pub errors: &'a mut AppErrors,
    pub telemetry: &'a mut TelemetryLog,
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        let may_grant = self.session.may_grant(self.now);
        // A second panic would abort the process. The next step settles the locks instead.
        while !std::thread::panicking()
            && let Some(action) = self.delegations.next_action(self.now, may_grant)
        {
            self.carry_out(action);
        }
    }
}

impl Step<'_> {
    /// Numbers an operation of the session, and sends it with the next frame.
    pub fn send(&mut self, operation: Operation, purpose: OperationPurpose) -> Seq {
        self.session.push(self.now, operation, purpose)
    }

    pub fn claim_view(&self, claim: &Claim) -> ClaimView {
        claim_view(self.now, claim, self.session, self.promises)
    }

    pub fn ended_error(&self, claim: &Claim) -> ClaimError {
        ClaimError::Ended(Box::new(self.claim_view(claim)))
    }
}
