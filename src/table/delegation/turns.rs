//! Turns: delegations for the waiters of one sidecar that are next in the queue. See rules S24 and S25 of
//! `docs/internals/protocol.md`.
//!
//! This is lock cohorting (Dice, Marathe and Shavit, 2012). A turn is as safe as any delegation, because it is one. Its waiters stay
//! in the queue until the sidecar reports that it has served them, so a turn can go back at any moment without costing anybody a place.

use crate::apply::queue_scheduler::{OVERTAKES_MAX, rank_of};
use crate::claim::{LockRequest, Mode};
use crate::collections::lock_queue::{LockQueue, QueuePosition, QueuedClaim};
use crate::command::Acquire;
use crate::id::{ClaimRef, LockName, PRIORITY_MAX, Seq, Token};
use crate::reply::{DelegationGrant, Grant};
use crate::state::apply_context::ApplyContext;
use crate::state::delegation_state::{DelegationState, Recall};
use crate::state::lock_table::{CLAIM_IS_LIVE, ClaimStage, Table};
use crate::state::record_details::saturate;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many waiters the table looks at for one turn. The fastest apps take about as long for them as a turn may last.
pub const TURN_WAITERS_MAX: usize = 512;
/// How many waiters of one turn may overtake others, if a policy groups them.
pub const GROUPED_WAITERS_MAX: usize = 64;

impl Table {
    /// Whether a claim is a delegation that has begun as a turn.
    pub fn is_turn(&self, claim: ClaimRef) -> bool {
        self.turn_rank(claim).is_some()
    }

    pub(crate) fn turn_rank(&self, claim: ClaimRef) -> Option<u8> {
        match self.claim(claim)?.stage {
            ClaimStage::Holding { turn_rank, .. } => turn_rank,
            ClaimStage::Waiting { .. } => None,
        }
    }

    /// The lock of a claim that holds only one, and its first waiter.
    pub fn next_waiter_behind(&self, holder: ClaimRef) -> Option<(&LockName, ClaimRef)> {
        let claim = self.claim(holder).filter(|it| it.position().is_none())?;
        let [only] = &*claim.locks else { return None };
        Some((&only.name, self.lock(&only.name)?.queue.first()?.claim))
    }

    /// Whether a new claim can be part of a turn.
    pub(crate) fn can_join_turn(&self, claim: ClaimRef, acquire: &Acquire) -> bool {
        acquire.accepts_turn
            && self.has(Feature::Turns)
            && !claim.is_durable()
            && matches!(&*acquire.locks, [only] if only.mode.limit().is_none())
    }

    /// The position of a waiter that can be part of a turn.
    pub(crate) fn position_for_turn(&self, claim: ClaimRef) -> Option<QueuePosition> {
        match self.claim(claim)?.stage {
            ClaimStage::Waiting {
                position,
                accepts_turn: true,
                ..
            } => Some(position),
            ClaimStage::Waiting { .. } | ClaimStage::Holding { .. } => None,
        }
    }

    /// Makes a turn of the grant to the waiter at `position`, if its sidecar has waiters that can share it.
    pub(crate) fn start_turn(
        &mut self,
        context: &mut ApplyContext,
        grant: &Grant,
        locks: &[LockRequest],
        position: QueuePosition,
    ) -> Option<DelegationGrant> {
        // The table grants the readers at the head of a queue together anyway.
        if locks[0].mode != Mode::Exclusive || self.is_delegation_paused(locks) {
            return None;
        }
        let turn = self.waiters_of_turn(context, grant.claim, &locks[0].name, position);
        let size = saturate(turn.len());
        if size == 0 || self.allowed_block_size(locks, size) < size {
            return None;
        }
        let block = self.counters.reserve_tokens(size.into())?;
        let claim = self.claims.get_mut(&grant.claim).expect(CLAIM_IS_LIVE);
        if let ClaimStage::Holding { turn_rank, .. } = &mut claim.stage {
            *turn_rank = Some(position.rank);
        }
        let recall = Recall::None;
        self.set_delegation_state(grant.claim, DelegationState::Granted { block, recall });
        self.add_details(grant.revision, |record| record.is_delegation = true);
        let grant = grant.clone();
        Some(DelegationGrant { grant, block, turn })
    }

    fn waiters_of_turn(
        &self,
        context: &mut ApplyContext,
        first: ClaimRef,
        name: &LockName,
        position: QueuePosition,
    ) -> Vec<Seq> {
        let mut turn = Vec::new();
        let queue = self.lock(name).map(|lock| &lock.queue);
        let Some(queue) = queue.filter(|it| !disturbs_turn(it, position.rank)) else {
            return turn;
        };
        let is_grouped = self
            .policy_of(name)
            .is_some_and(|(_, it)| it.groups_waiters);
        let mut groupings_left = match is_grouped || mutants::is_active(Mutant::TurnOvertakes) {
            true => GROUPED_WAITERS_MAX,
            false => 0,
        };
        let mut promotions = None;
        let (mut has_passed, mut up_to_last_writer) = (false, 0);
        for waiter in queue
            .range(position, start_of(position.rank.saturating_add(1)))
            .take(TURN_WAITERS_MAX)
        {
            let is_own = waiter.claim.session == first.session;
            has_passed |= !is_own;
            let is_over = has_passed && groupings_left == 0
                || is_own && self.position_for_turn(waiter.claim).is_none();
            if is_over || !context.budget.spend(1) {
                break;
            }
            if is_own {
                groupings_left -= usize::from(has_passed);
                turn.push(waiter.claim.seq);
                if waiter.mode == Mode::Exclusive {
                    up_to_last_writer = turn.len();
                }
                let promotions = promotions.get_or_insert_with(|| self.next_promotions(queue));
                if self.causes_promotion(promotions, waiter) {
                    break;
                }
            }
        }
        // Readers at the end may share the lock with those of other sidecars.
        turn.truncate(up_to_last_writer);
        turn
    }

    /// The first waiter of each priority, which has been overtaken most often, and how many more overtakes promote it.
    fn next_promotions(&self, queue: &LockQueue) -> Vec<(QueuePosition, u32)> {
        let first_of = |rank| queue.range(start_of(rank), start_of(rank + 1)).next();
        let firsts = (0..=PRIORITY_MAX).filter_map(|priority| first_of(rank_of(priority)));
        let left = firsts.filter_map(|first| match self.claims[&first.claim].stage {
            ClaimStage::Waiting { overtakes, .. } => {
                Some((first.position, OVERTAKES_MAX.saturating_sub(overtakes)))
            }
            ClaimStage::Holding { .. } => None,
        });
        left.collect()
    }

    /// Counts the grant to a waiter in advance. The promoted claim would be next, so the turn must end there.
    fn causes_promotion(
        &self,
        promotions: &mut [(QueuePosition, u32)],
        waiter: &QueuedClaim,
    ) -> bool {
        let rank = rank_of(self.claims[&waiter.claim].info.priority);
        let mut is_due = false;
        for (first, left) in promotions {
            if first.rank > rank && first.arrival < waiter.position.arrival {
                *left = left.saturating_sub(1);
                is_due |= *left == 0;
            }
        }
        is_due && !mutants::is_active(Mutant::TurnDelaysPromotion)
    }

    /// The waiters that a turn may have served without a report so far: the next ones of its sidecar, one for each unused token.
    pub(crate) fn unreported_waiters(&self, turn: ClaimRef) -> Vec<ClaimRef> {
        let (Some(rank), Some(DelegationState::Granted { block, .. })) =
            (self.turn_rank(turn), self.delegation_state(turn))
        else {
            return Vec::new();
        };
        let lock = self.lock(&self.claims[&turn].locks[0].name);
        let lock = lock.expect("the turn holds it");
        let is_unused = |token: &Token| Some(*token) > lock.newest_tokens.any;
        let next = lock.queue.range(start_of(rank), start_of(rank + 1));
        let next = next.take(TURN_WAITERS_MAX).map(|it| it.claim);
        next.filter(|it| it.session == turn.session && self.position_for_turn(*it).is_some())
            .take(block.tokens().filter(is_unused).count())
            .collect()
    }

    /// Whether a holder is a turn that the waiters in this queue do not recall.
    pub(crate) fn is_undisturbed_turn(&self, holder: ClaimRef, queue: &LockQueue) -> bool {
        self.turn_rank(holder)
            .is_some_and(|rank| !disturbs_turn(queue, rank))
    }
}

/// Whether a queue has a claim that must not wait for a turn of this rank: one of a higher priority, a promoted one, or a try.
fn disturbs_turn(queue: &LockQueue, rank: u8) -> bool {
    let is_passed = queue.first().is_some_and(|it| it.position.rank < rank);
    queue.has_tries() || is_passed && !mutants::is_active(Mutant::TurnIgnoresPriorities)
}

fn start_of(rank: u8) -> QueuePosition {
    QueuePosition { rank, arrival: 0 }
}
