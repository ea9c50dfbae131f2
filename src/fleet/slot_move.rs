//! The move of one hash slot, as a state machine without I/O.
//!
//! ```text
//! GiveAway --- given away ---> Open --- opened ---> Done(Moved)
//!     `------- in use ----------------------------> Done(Busy)
//! ```
//!
//! The caller sends the request of a state, and hands in the response. Every request can be repeated, and only the clusters
//! store anything. So after an interruption the machine starts again: the old cluster answers with the same handover.

use super::owners::{Owner, refuses_slot};
use super::survey::FleetSurvey;
use sidelock_table::version::Feature;
use sidelock_views::fleet::body::FleetBody;
use sidelock_views::fleet::moves::{GiveAwayResult, SlotHolderBody};
use sidelock_views::fleet::requests::{FleetChange, GiveAwayBody, OpenBody};

/// A slot that should move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub slot: u16,
    pub from: String,
    pub to: String,
}

/// Whether a rebalancing leaves the slot at its new cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pinning {
    Pinned,
    Unpinned,
}

/// Why a move cannot go on.
#[derive(Debug, PartialEq, Eq)]
pub enum MoveError {
    UnknownSlot(u16),
    /// The survey has no answer of this cluster.
    NotReached(String),
    /// This cluster owns the slot, but nobody has a handover for it: the cluster must rejoin after its restore.
    Restored(String),
    /// Another operator has moved the slot meanwhile, as described.
    Overtaken(Move),
}

/// The next action that brings a slot to a chosen cluster.
#[derive(Debug, PartialEq, Eq)]
pub enum SlotAction {
    /// No cluster serves the slot. Finish this move, and decide again with a new survey.
    Resume(Move),
    Start(Move),
    /// The slot is there already. This change keeps it there.
    Pin(FleetChange),
}

impl SlotAction {
    pub fn next(fleet: &FleetSurvey, slot: u16, to: &str) -> Result<Self, MoveError> {
        let destination = reached(fleet, to)?;
        let owner = fleet.owners().remove(&slot);
        let owner = owner.ok_or(MoveError::UnknownSlot(slot))?;
        if !owner.is_open {
            return Move::interrupted(fleet, slot, &owner).map(Self::Resume);
        }
        if owner.cluster != to {
            let (from, to) = (owner.cluster, to.to_owned());
            return Ok(Self::Start(Move { slot, from, to }));
        }
        // The cluster has opened this epoch before, so the request cannot open the slot, and its numbers have no effect.
        let body = OpenBody {
            cluster: owner.cluster,
            cluster_id: destination.cluster_id.clone(),
            epoch: owner.epoch,
            last_token: 0,
            revision: 0,
            pinned: true,
            last_values: Vec::new(),
        };
        Ok(Self::Pin(FleetChange::Open { slot, body }))
    }
}

impl Move {
    /// The move that stopped before `owner` had opened the slot.
    pub fn interrupted(fleet: &FleetSurvey, slot: u16, owner: &Owner) -> Result<Self, MoveError> {
        let to = owner.cluster.clone();
        if fleet.is_member(&to) {
            // Only a cluster that answers can say that it does not serve the slot.
            reached(fleet, &to)?;
        }
        match fleet.iter().find(|(_, it)| owner.has_slot_from(it, slot)) {
            Some((from, _)) => Ok(Self {
                slot,
                from: from.to_owned(),
                to,
            }),
            None => Err(MoveError::Restored(to)),
        }
    }
}

#[derive(Debug)]
pub enum SlotMove {
    GiveAway(GiveAwayStep),
    Open(OpenStep),
    Done(MoveOutcome),
}

/// The old cluster must close the slot, and give it away when its holders have left.
#[derive(Debug)]
pub struct GiveAwayStep {
    planned: Move,
    max_closed_ms: u32,
    pinning: Pinning,
}

/// No cluster serves the slot. Only a handover leads to this state.
#[derive(Debug)]
pub struct OpenStep {
    slot: u16,
    body: OpenBody,
    refused_claims: u64,
}

#[derive(Debug)]
pub enum MoveOutcome {
    /// The owner is the old cluster again if the planned one can never open the slot.
    Moved { owner: Owner, refused_claims: u64 },
    /// The slot stays, and is open again. Without holders, a lock-delay was in the way.
    Busy { holders: Vec<SlotHolderBody> },
}

impl SlotMove {
    pub fn new(planned: Move, max_closed_ms: u32, pinning: Pinning) -> Self {
        Self::GiveAway(GiveAwayStep {
            planned,
            max_closed_ms,
            pinning,
        })
    }
}

impl GiveAwayStep {
    /// The name of the cluster that gets the request.
    pub fn cluster(&self) -> &str {
        &self.planned.from
    }

    pub fn slot(&self) -> u16 {
        self.planned.slot
    }

    pub fn request(&self) -> GiveAwayBody {
        GiveAwayBody {
            to: self.planned.to.clone(),
            max_closed_ms: self.max_closed_ms,
        }
    }

    /// Takes the survey from which the move was planned.
    pub fn on_response(
        self,
        fleet: &FleetSurvey,
        response: GiveAwayResult,
    ) -> Result<SlotMove, MoveError> {
        let handover = match response {
            GiveAwayResult::GivenAway(handover) => handover,
            GiveAwayResult::InUse { holders } => {
                return Ok(SlotMove::Done(MoveOutcome::Busy { holders }));
            }
        };
        let Move { slot, from, to } = self.planned;
        // Nodes of 0.4.0 and earlier also respond with the handover of another move.
        if handover.cluster != to {
            let to = handover.cluster;
            return Err(MoveError::Overtaken(Move { slot, from, to }));
        }
        let is_refused = fleet
            .get(&to)
            .is_some_and(|next| refuses_slot(next, slot, handover.epoch));
        // If the other cluster will never open the slot, it comes back.
        let (cluster, epoch) = match is_refused || !fleet.is_member(&to) {
            true => (from, handover.epoch + 1),
            false => (to, handover.epoch),
        };
        let next = reached(fleet, &cluster)?;
        let body = OpenBody {
            cluster,
            cluster_id: next.cluster_id.clone(),
            epoch,
            last_token: handover.last_token,
            revision: handover.revision,
            pinned: self.pinning == Pinning::Pinned,
            // Nodes of earlier releases refuse the field.
            last_values: match next.has(Feature::MovedValues) {
                true => handover.last_values,
                false => Vec::new(),
            },
        };
        Ok(SlotMove::Open(OpenStep {
            slot,
            body,
            refused_claims: handover.refused_claims,
        }))
    }
}

impl OpenStep {
    pub fn request(&self) -> FleetChange {
        FleetChange::Open {
            slot: self.slot,
            body: self.body.clone(),
        }
    }

    pub fn on_opened(self) -> SlotMove {
        let owner = Owner {
            cluster: self.body.cluster,
            epoch: self.body.epoch,
            is_open: true,
        };
        SlotMove::Done(MoveOutcome::Moved {
            owner,
            refused_claims: self.refused_claims,
        })
    }
}

fn reached<'a>(fleet: &FleetSurvey<'a>, name: &str) -> Result<&'a FleetBody, MoveError> {
    let body = fleet.get(name);
    body.ok_or_else(|| MoveError::NotReached(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{Standing, remove, updates};
    use crate::test_fleet::{LAST_TOKEN, LAST_VALUE, SLOT, TestFleet};
    use sidelock_table::fleet::command::FleetCommand;

    /// A move has three commands: close, give away, open.
    const COMMANDS: usize = 3;

    fn given_away_to_c() -> TestFleet {
        let mut fleet = TestFleet::new();
        fleet.interrupt_after(2, |it| it.move_slot(SLOT, "c"));
        assert!(fleet.serving(SLOT).is_empty());
        fleet
    }

    fn first_step() -> GiveAwayStep {
        let planned = Move {
            slot: SLOT,
            from: "b".into(),
            to: "c".into(),
        };
        GiveAwayStep {
            planned,
            max_closed_ms: 500,
            pinning: Pinning::Unpinned,
        }
    }

    #[test]
    fn a_move_resumes_after_interruptions_at_any_steps() {
        let start = TestFleet::new();
        for first in 0..=COMMANDS {
            for second in 0..=COMMANDS {
                let mut fleet = start.clone();
                let result = fleet.interrupt_after(first, |it| it.move_slot(SLOT, "c"));
                assert_eq!(result.is_some(), first == COMMANDS);
                fleet.interrupt_after(second, |it| it.move_slot(SLOT, "c"));
                fleet.move_slot(SLOT, "c").unwrap();
                assert_eq!(fleet.serving(SLOT), [("c", 2)], "{first}, {second}");
                let next = &fleet.bodies()["c"];
                assert_eq!(next.last_token, LAST_TOKEN);
                assert_eq!(next.slots_pinned, [SLOT]);
            }
        }
    }

    #[test]
    fn an_interrupted_move_ends_before_the_slot_goes_elsewhere() {
        let mut fleet = given_away_to_c();
        fleet.move_slot(SLOT, "a").unwrap();
        assert_eq!(fleet.serving(SLOT), [("a", 3)]);
        assert_eq!(fleet.bodies()["a"].last_token, LAST_TOKEN);
    }

    #[test]
    fn a_busy_slot_is_not_opened_elsewhere() {
        let bodies = TestFleet::new().bodies();
        let response = GiveAwayResult::InUse {
            holders: Vec::new(),
        };
        let next = first_step().on_response(&FleetSurvey::new(&bodies), response);
        assert!(matches!(next, Ok(SlotMove::Done(MoveOutcome::Busy { .. }))));
    }

    #[test]
    fn a_slot_comes_back_from_a_removed_cluster() {
        let mut retired = given_away_to_c();
        retired.apply("c", FleetCommand::Retire).unwrap();
        let mut stopped = retired.clone();
        stopped
            .send(remove(&FleetSurvey::new(&stopped.bodies()), "c"))
            .unwrap();
        stopped.stop("c");
        for mut fleet in [retired, stopped] {
            fleet.move_slot(SLOT, "b").unwrap();
            assert_eq!(fleet.serving(SLOT), [("b", 3)]);
        }
    }

    #[test]
    fn a_slot_comes_back_from_a_cluster_that_refuses_its_epoch() {
        let mut fleet = given_away_to_c();
        let list = FleetSurvey::new(&fleet.bodies()).newest_list();
        let fenced = Owner {
            cluster: "b".into(),
            epoch: 2,
            is_open: false,
        };
        let owners = [(SLOT, fenced)].into();
        fleet
            .send(updates("c", Standing::Member, &list, &owners))
            .unwrap();
        fleet.move_slot(SLOT, "b").unwrap();
        assert_eq!(fleet.serving(SLOT), [("b", 3)]);
    }

    #[test]
    fn a_slot_does_not_come_back_from_a_silent_cluster() {
        let mut fleet = given_away_to_c();
        fleet.stop("c");
        let bodies = fleet.bodies();
        let (survey, silent) = (FleetSurvey::new(&bodies), MoveError::NotReached("c".into()));
        assert_eq!(SlotAction::next(&survey, SLOT, "b").unwrap_err(), silent);
        let response = fleet.give_away(&first_step()).unwrap();
        assert_eq!(
            first_step().on_response(&survey, response).unwrap_err(),
            silent
        );
    }

    #[test]
    fn a_slot_of_a_restored_cluster_does_not_move() {
        let mut fleet = TestFleet::new();
        fleet.restore("b", &fleet.clone());
        // The earlier owner still has its handover, whose tokens are outdated.
        assert_eq!(fleet.move_slot(SLOT, "c"), None);
        assert!(fleet.serving(SLOT).is_empty());
        fleet.restore("a", &fleet.clone());
        let action = SlotAction::next(&FleetSurvey::new(&fleet.bodies()), 0, "c");
        assert_eq!(action, Err(MoveError::Restored("a".into())));
    }

    #[test]
    fn a_late_pin_does_not_open_a_slot_that_has_left() {
        let mut fleet = TestFleet::new();
        let action = SlotAction::next(&FleetSurvey::new(&fleet.bodies()), SLOT, "b");
        let Ok(SlotAction::Pin(pin)) = action else {
            panic!("unexpected action: {action:?}");
        };
        fleet.move_slot(SLOT, "c").unwrap();
        assert_eq!(fleet.send(vec![pin]), None);
    }

    #[test]
    fn only_a_cluster_that_knows_last_values_gets_the_field() {
        let mut fleet = TestFleet::new();
        let mut bodies = fleet.bodies();
        let since = Feature::MovedValues.since();
        let values = serde_json::json!([LAST_VALUE]);
        for (version, expected) in [
            (None, None),
            (Some(since - 1), None),
            (Some(since), Some(&values)),
        ] {
            bodies.get_mut("c").unwrap().table_version = version;
            let response = fleet.give_away(&first_step()).unwrap();
            let next = first_step().on_response(&FleetSurvey::new(&bodies), response);
            let Ok(SlotMove::Open(step)) = next else {
                panic!("unexpected state: {next:?}");
            };
            assert!(step.body.revision > bodies["b"].revision && !step.body.pinned);
            let sent = serde_json::to_value(step.body).unwrap();
            assert_eq!(sent.get("last_values"), expected);
        }
    }
}
