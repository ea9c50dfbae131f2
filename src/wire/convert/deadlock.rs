//! The command that ends a deadlock.

use super::claim::claim_ref;
use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_lock_name,
};
use crate::disk;
use sidelock_table::command::{CycleEdge, EndDeadlock};
use sidelock_table::id::SessionId;
use sidelock_table::state::history::CYCLE_EDGES_MAX;

impl From<&EndDeadlock> for disk::EndDeadlock {
    fn from(command: &EndDeadlock) -> Self {
        Self {
            log_index: command.log_index,
            victim_session: command.victim.session.0,
            victim_seq: command.victim.seq.0,
            cycle: encode_all(&command.cycle),
        }
    }
}

impl TryFrom<disk::EndDeadlock> for EndDeadlock {
    type Error = ConvertError;

    fn try_from(command: disk::EndDeadlock) -> ConvertResult<Self> {
        if !(1..=CYCLE_EDGES_MAX).contains(&command.cycle.len()) {
            return invalid("EndDeadlock.cycle", FieldProblem::Length);
        }
        Ok(Self {
            log_index: command.log_index,
            victim: claim_ref(SessionId(command.victim_session), command.victim_seq),
            cycle: decode_all(command.cycle)?,
        })
    }
}

impl From<&CycleEdge> for disk::CycleEdge {
    fn from(edge: &CycleEdge) -> Self {
        Self {
            lock: edge.lock.to_string(),
            waiter_session: edge.waiter.session.0,
            waiter_seq: edge.waiter.seq.0,
            blocker_session: edge.blocker.session.0,
            blocker_seq: edge.blocker.seq.0,
        }
    }
}

impl TryFrom<disk::CycleEdge> for CycleEdge {
    type Error = ConvertError;

    fn try_from(edge: disk::CycleEdge) -> ConvertResult<Self> {
        Ok(Self {
            lock: parse_lock_name("CycleEdge.lock", &edge.lock)?,
            waiter: claim_ref(SessionId(edge.waiter_session), edge.waiter_seq),
            blocker: claim_ref(SessionId(edge.blocker_session), edge.blocker_seq),
        })
    }
}
