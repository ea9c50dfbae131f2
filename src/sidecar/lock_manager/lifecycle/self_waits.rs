//! Finds and reports a nested block that asks for an exclusive lock which its own implicit owner holds.
//!
//! The cluster would refuse such a claim at once. But programs rely on a wait lasting as long as they have stated, and the
//! outer block may still end in time: a TypeScript block need not await the functions that it starts. So the claim waits
//! without the owner, and is reported when it fails, or at once if its wait has no limit. Such a wait is refused only if
//! the client library has stated that the blocks are on one call stack.

use std::collections::BTreeMap;

use crate::claims::claim::Claim;
use crate::ids::ClaimKey;
use crate::lock_manager::step::Step;
use crate::service::ClaimRequest;
use crate::session::operation_queue::OperationPurpose;
use sidelock_table::claim::{ClaimInfo, LockRequest, Mode, WaitEdge};
use sidelock_table::command::{Acquire, Operation};
use sidelock_table::durable::shown_id::shown_id;
use sidelock_table::id::{Revision, Seq};

impl Step<'_> {
    /// The claim of the same implicit owner that holds an exclusive lock of this request.
    pub fn find_outer_claim(&self, request: &ClaimRequest) -> Option<ClaimKey> {
        if !request.has_implicit_owner() {
            return None;
        }
        let mut held = self.claims.of_owner(request).filter(|it| it.is_held());
        let outer = held.find(|outer| same_exclusive_lock(outer, request).is_some())?;
        self.claims.key_of(&outer.id)
    }

    /// Whether the outer block of this claim still holds the lock.
    pub fn waits_for_itself(&self, key: ClaimKey) -> bool {
        let outer = self.claims.get(key).and_then(|claim| claim.outer_claim);
        let outer = outer.and_then(|outer| self.claims.get(outer));
        outer.is_some_and(Claim::is_held)
    }

    /// A claim has ended because its wait is over.
    pub fn report_timed_out_self_wait(&mut self, key: ClaimKey) {
        if let Some(claim) = self.claims.get(key)
            && let Some(outer) = claim.outer_claim
            && !claim.request.wait.is_zero()
            && let Some(edge) = self.self_wait_edge(outer, &claim.request, claim.info())
        {
            self.report_self_wait(outer, &edge);
        }
    }

    /// The only edge of the deadlock. `None` if the outer claim has ended, or without a session.
    pub fn self_wait_edge(
        &self,
        outer: ClaimKey,
        request: &ClaimRequest,
        mut info: ClaimInfo,
    ) -> Option<WaitEdge> {
        let outer = self.claims.get(outer).filter(|it| it.is_held())?;
        self.session.id()?;
        info.owner = outer.owner();
        if request.is_durable {
            // Others read the history, and the whole id would let them release a later claim with it.
            info.claim_id = shown_id(&info.claim_id, Revision(0));
        }
        let summary = |seq: Option<Seq>, info| self.session.summary(seq.unwrap_or_default(), info);
        Some(WaitEdge {
            lock: same_exclusive_lock(outer, request)?.name.clone(),
            waiter: summary(None, info),
            blocker: summary(outer.seq(), outer.info()),
            blocker_holds: true,
        })
    }

    /// Lets the cluster record the deadlock. Each outer claim is reported once, so a loop that retries cannot fill the
    /// queue of operations.
    ///
    /// The report is a request in the name of the outer claim's owner, which the cluster refuses and records. Its release
    /// follows at once, in case the outer claim has been broken meanwhile.
    pub fn report_self_wait(&mut self, outer: ClaimKey, edge: &WaitEdge) {
        let Ok(name) = self.name_prefix.add(&edge.lock) else {
            return;
        };
        if self.recovery.is_pending() || !self.claims.mark_self_wait_reported(outer) {
            return;
        }
        self.hand_over_claim(outer);
        let mode = Mode::Exclusive;
        let operation = Operation::Acquire(Acquire {
            info: edge.waiter.info.clone(),
            locks: vec![LockRequest { name, mode }],
            wait: true,
            metadata: BTreeMap::new(),
            value: None,
            accepts_turn: false,
        });
        let seq = self.send(operation, OperationPurpose::Notify);
        self.abandon_grant(seq);
        // An app that reads the deadlocks after its error must find this one.
        self.session.hold_queries_after(self.responses.new_caller());
    }
}

pub(super) fn same_exclusive_lock<'a>(
    claim: &'a Claim,
    request: &ClaimRequest,
) -> Option<&'a LockRequest> {
    let mut locks = claim.request.locks.iter();
    locks.find(|lock| lock.mode == Mode::Exclusive && request.locks.contains(lock))
}
