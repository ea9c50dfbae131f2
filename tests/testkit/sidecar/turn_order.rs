//! Checks that turns serve their waiters in order (rules S24 and S25), from a series of states of one table.

use std::collections::{BTreeMap, BTreeSet};

use sidelock_table::Table;
use sidelock_table::collections::lock_queue::QueuePosition;
use sidelock_table::id::{ClaimId, ClaimRef, Revision, SessionId};
use sidelock_table::state::lock_table::ClaimStage;

#[derive(Default)]
pub struct TurnOrder {
    /// Set once any policy may group waiters.
    pub allows_grouping: bool,
    pub turns: u64,
    pub hand_overs: u64,
    /// Hand-overs that have passed a waiter of another sidecar.
    pub overtakes: u64,
    revision: Revision,
    /// The waiters of the last state.
    positions: BTreeMap<(SessionId, ClaimId), QueuePosition>,
    /// The last known holder of each turn, and its position when it waited.
    holders: BTreeMap<ClaimRef, (ClaimId, Option<QueuePosition>)>,
}

impl TurnOrder {
    /// Fails if a waiter is left between two holders of a turn. Ignores states that are not newer.
    pub fn observe(&mut self, table: &Table) -> Result<(), String> {
        if table.counters().revision <= self.revision {
            return Ok(());
        }
        self.revision = table.counters().revision;
        let claims = || table.sessions().flat_map(|(id, _)| table.claims_of(id));
        let mut live = BTreeSet::new();
        for (turn, claim) in claims().filter(|(it, _)| table.is_turn(*it)) {
            live.insert(turn);
            let id = claim.info.claim_id.clone();
            let position = self.positions.get(&(turn.session, id.clone())).copied();
            let Some((before, from)) = self.holders.get(&turn).cloned() else {
                self.turns += 1;
                self.holders.insert(turn, (id, position));
                continue;
            };
            if before == id {
                continue;
            }
            self.hand_overs += 1;
            self.holders.insert(turn, (id, position));
            // Both may have been promoted since the last state.
            let Some((from, to)) = from.zip(position).filter(|(from, to)| from.rank == to.rank)
            else {
                continue;
            };
            let queue = &table.lock(&claim.locks[0].name).expect("it is held").queue;
            let mut passed = queue.iter().filter(|it| (from..to).contains(&it.position));
            self.overtakes += u64::from(queue.iter().any(|it| (from..to).contains(&it.position)));
            let wrong = passed.find(|it| !self.allows_grouping || it.claim.session == turn.session);
            if wrong.is_some() || to <= from {
                return Err(format!(
                    "a turn has gone from {from:?} to {to:?}, past {wrong:?}"
                ));
            }
        }
        self.holders.retain(|turn, _| live.contains(turn));
        let waiters = claims().filter_map(|(name, claim)| match claim.stage {
            ClaimStage::Waiting { position, .. } => {
                Some(((name.session, claim.info.claim_id.clone()), position))
            }
            ClaimStage::Holding { .. } => None,
        });
        self.positions = waiters.collect();
        Ok(())
    }
}

/// Whether a claim waits for a lock on which its own sidecar has a turn. The sidecar may have served it already, and reports that
/// before it returns the turn, for which a linearizable read waits.
pub fn may_be_served(table: &Table, waiter: ClaimRef) -> bool {
    let lock = table
        .claim(waiter)
        .and_then(|it| table.lock(&it.locks[0].name));
    let holder = lock.and_then(|it| it.holders.first());
    holder.is_some_and(|it| it.session == waiter.session && table.is_turn(*it))
}

/// Makes a frame that of a sidecar before 0.7.0.
pub fn remove_turn_fields(frame: &mut sidelock_wire::v1::SidecarFrame) {
    use sidelock_wire::v1::operation::Operation;
    for operation in &mut frame.operations {
        match &mut operation.operation {
            Some(Operation::Acquire(acquire)) => acquire.accepts_turn = false,
            Some(Operation::Delegate(request)) => {
                request
                    .acquire
                    .iter_mut()
                    .for_each(|it| it.accepts_turn = false);
            }
            Some(Operation::Release(release)) => release.keeps_turn = false,
            Some(Operation::ReportTurn(_)) => panic!("an old sidecar has got a turn"),
            _ => {}
        }
    }
}
