//! The command that ends a deadlock.

use super::error::{ConvertResult, FieldProblem, invalid};
use crate::{convert_struct, disk};
use sidelock_table::command::{CycleEdge, EndDeadlock};
use sidelock_table::state::history::CYCLE_EDGES_MAX;

convert_struct!(EndDeadlock <=> disk::EndDeadlock, before_decode = check_cycle {
    log_index,
    victim: victim_session + victim_seq,
    cycle,
});

fn check_cycle(command: &disk::EndDeadlock) -> ConvertResult<()> {
    if !(1..=CYCLE_EDGES_MAX).contains(&command.cycle.len()) {
        return invalid("EndDeadlock.cycle", FieldProblem::Length);
    }
    Ok(())
}

convert_struct!(CycleEdge <=> disk::CycleEdge {
    lock,
    waiter: waiter_session + waiter_seq,
    blocker: blocker_session + blocker_seq,
});
