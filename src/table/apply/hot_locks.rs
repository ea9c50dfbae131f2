//! Keeps a contended lock busy with useful work: rules H1 to H3 of `docs/internals/protocol.md`.

use std::ops::{Range, RangeInclusive};

use super::claim_lifecycle::EndDetails;
use crate::claim::{EndCause, LockRequest, Mode};
use crate::collections::lock_queue::{QueuePosition, QueuedClaim};
use crate::command::{Acquire, Command, GrantHints, Operation};
use crate::durable::lease::Lease;
use crate::id::{ClaimRef, LockName};
use crate::reply::{OperationReply, PreviousState};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{ClaimRecord, Lock, Table};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// Leases that a ready sidecar need not confirm, in milliseconds. A longer one would block the lock for too long if the sidecar
/// has just died. A shorter one would lose too much of its safe time, which counts from the request.
const READY_TTL_MS: RangeInclusive<u32> = 3_000..=60_000;

impl Table {
    /// Applies [`Operation::Withdraw`].
    pub(crate) fn withdraw(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        waited_ms: u64,
    ) -> OperationReply {
        let claim = self
            .claim(claim_ref)
            .filter(|_| self.has(Feature::Withdrawals));
        let previous_state = match claim.map(can_be_withdrawn) {
            None => PreviousState::Gone,
            Some(false) => PreviousState::Held,
            Some(true) => {
                let details = EndDetails {
                    durations_ms: Some((waited_ms, 0)),
                    is_withdrawn: true,
                    ..EndDetails::new(EndCause::Cancelled)
                };
                self.end_claim(context, claim_ref, details);
                PreviousState::Waiting
            }
        };
        OperationReply::Ended {
            revision: self.counters.revision,
            previous_state,
        }
    }

    /// The hints of the entry that is being applied, or was applied last.
    pub(crate) fn grant_hints(&self) -> Option<&GrantHints> {
        self.entry_hints.as_ref().map(|(_, hints)| hints)
    }

    /// Grants the scheduled locks as if their leaving waiters had left. [`Self::serve_queue`] makes all other grants afterwards.
    pub(crate) fn pass_leaving_waiters(&mut self, context: &mut ApplyContext) {
        let scheduled = context.scheduled_queues.iter().map(|(name, _)| name);
        let overloaded = scheduled.filter(|name| self.leaving_arrivals(name).is_some());
        for name in overloaded.cloned().collect::<Vec<_>>() {
            while context.budget.has_remaining()
                && self.grant_first_staying_waiter(context, &name).is_some()
            {}
        }
    }

    /// Stays within the first priority of the queue. `None` if nobody is granted.
    fn grant_first_staying_waiter(
        &mut self,
        context: &mut ApplyContext,
        name: &LockName,
    ) -> Option<()> {
        let first = *self.lock(name)?.queue.first()?;
        let leaving = self.leaving_positions(&first)?;
        let waiter = match leaving.contains(&first.position) {
            true => self.first_waiter_from(name, leaving.end)?,
            false => first,
        };
        let locks = &self.claim(waiter.claim)?.locks;
        context.budget.spend(locks.len());
        let is_grantable = waiter.position.rank == first.position.rank
            && self.session(waiter.claim.session).is_some()
            && self.has_tokens(locks.len())
            && locks
                .iter()
                .all(|it| self.fits_without(&leaving, it, waiter.position));
        is_grantable.then(|| {
            // The waiters that the claim passes now wait for its owner.
            context
                .deadlock_suspects
                .insert(self.owner_of(waiter.claim));
            self.grant_waiter(context, waiter.claim);
        })
    }

    fn leaving_arrivals(&self, name: &LockName) -> Option<(u64, u64)> {
        let all = &self.grant_hints()?.leaving;
        let leaving = &all[all.binary_search_by(|it| it.lock.cmp(name)).ok()?];
        (leaving.from < leaving.to).then_some((leaving.from, leaving.to))
    }

    /// Joins the hints for all locks of a waiter, because a claim of several locks must be passed in each of its queues.
    fn leaving_positions(&self, first: &QueuedClaim) -> Option<Range<QueuePosition>> {
        let locks = self.claim(first.claim)?.locks.iter();
        let hinted = locks.filter_map(|it| self.leaving_arrivals(&it.name));
        let (from, to) = hinted.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)))?;
        let position = |arrival| QueuePosition {
            arrival,
            ..first.position
        };
        Some(position(from)..position(to))
    }

    fn fits_without(
        &self,
        leaving: &Range<QueuePosition>,
        request: &LockRequest,
        position: QueuePosition,
    ) -> bool {
        let name = &request.name;
        let is_open =
            |lock: &&Lock| lock.delay.is_none() && !lock.queue.has_tries() && !self.is_closed(name);
        let Some(lock) = self.lock(name).filter(is_open) else {
            return false;
        };
        let before = |end: QueuePosition| lock.queue.totals_before(end.min(position)).occupancy;
        let passed = before(leaving.end).minus(before(leaving.start));
        let ahead = lock
            .holders
            .occupancy()
            .plus(before(position))
            .minus(passed);
        ahead.admits(request.mode, self.limit_of(name, Some(lock)))
    }

    /// Whether the grant to a durable waiter counts as confirmed at once. Only the entries of a leader of 0.4.0 can say so.
    pub(crate) fn is_confirmed_in_advance(&self, claim: ClaimRef, lease: &Lease) -> bool {
        self.is_ready(claim)
            && READY_TTL_MS.contains(&lease.ttl_ms)
            && lease.min_hold_ms == 0
            && self.has_waiters_behind(claim)
    }

    /// Whether claims wait for a lock of this holder.
    pub fn has_waiters_behind(&self, holder: ClaimRef) -> bool {
        let has_waiters = |it: &LockRequest| {
            self.lock(&it.name)
                .is_some_and(|lock| !lock.queue.is_empty())
        };
        self.claim(holder)
            .is_some_and(|it| it.locks.iter().any(has_waiters))
    }

    /// Whether a command releases a claim of a session, and no claim waits for its locks.
    pub fn is_uncontended_release(&self, command: &Command) -> bool {
        let Command::Operate(sequenced) = command else {
            return false;
        };
        let (session, released) = (sequenced.session, sequenced.operation.released_claim());
        released.is_some_and(|seq| !self.has_waiters_behind(ClaimRef { session, seq }))
    }

    fn is_ready(&self, claim: ClaimRef) -> bool {
        let is_listed = |it: &GrantHints| it.ready_sessions.binary_search(&claim.session).is_ok();
        self.grant_hints().is_some_and(is_listed)
            || mutants::is_active(Mutant::SilentSidecarConfirmed)
    }

    /// If a command would only join or leave queues, the locks of these queues. Empty if it would find no claim to end.
    pub fn queues_changed_by<'a>(&'a self, command: &'a Command) -> Option<&'a [LockRequest]> {
        let left_queues = |claim: Option<ClaimRef>| match claim.and_then(|it| self.claim(it)) {
            Some(claim) => claim.position().map(|_| &*claim.locks),
            None => Some(&[][..]),
        };
        let sequenced = match command {
            Command::Operate(sequenced) => sequenced,
            Command::Take(take) => return self.joined_queues(&take.acquire),
            Command::ReleaseDurable(release) => {
                return left_queues(self.leases.claim_of(&self.released_id(release)));
            }
            _ => return None,
        };
        let own = |seq| ClaimRef {
            session: sequenced.session,
            seq,
        };
        match &sequenced.operation {
            Operation::Acquire(acquire) => self.joined_queues(acquire),
            // Other requests for a delegation hide waiters at their sidecar, whose order depends on a prompt recall.
            Operation::Delegate { acquire, .. } if has_permits(&acquire.locks) => {
                self.joined_queues(acquire)
            }
            Operation::Release(release) => left_queues(Some(own(release.claim))),
            Operation::ReportTurn(report) => left_queues(report.next.map(|it| own(it.claim))),
            Operation::Withdraw { claim, .. } => {
                Some(left_queues(Some(own(*claim))).unwrap_or_default())
            }
            _ => None,
        }
    }

    /// The locks of a claim that has to wait, and that recalls nothing.
    fn joined_queues<'a>(&self, acquire: &'a Acquire) -> Option<&'a [LockRequest]> {
        let position = self.next_position(acquire.info.priority);
        let turn_rank = |lock: &Lock| self.turn_rank(*lock.holders.first()?);
        let may_recall = |lock: &Lock| match lock.queue.last() {
            Some(_) if Some(position.rank) < turn_rank(lock) => true,
            Some(last) => {
                last.mode.limit().is_none() && self.delegation_state(last.claim).is_some()
            }
            None => lock.holders.may_be_unused(),
        };
        let requests = || acquire.locks.iter();
        let only_joins = acquire.wait
            && requests().any(|it| !self.is_grantable_at(it, position))
            && !requests()
                .filter_map(|it| self.lock(&it.name))
                .any(may_recall);
        only_joins.then_some(&acquire.locks)
    }
}

fn has_permits(locks: &[LockRequest]) -> bool {
    locks
        .iter()
        .any(|it| matches!(it.mode, Mode::Semaphore { .. }))
}

/// The app of a holder may have got the grant already.
fn can_be_withdrawn(claim: &ClaimRecord) -> bool {
    claim.position().is_some() || mutants::is_active(Mutant::WithdrawalEndsHolder)
}
