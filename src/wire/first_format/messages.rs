//! Recognises and decodes the stored messages of the first format.

use prost::{DecodeError, Message};

use super::layouts;
use super::renumber::{Layout, renumber};
use crate::convert::disk::{self as stored, StoredDataError};
use crate::{disk, state};
use sidelock_table::command::{Command, Operation};
use sidelock_table::reply::{OperationReply, Refusal};
use sidelock_table::state::history::CYCLE_EDGES_MAX;
use sidelock_table::state::lock_table::{StoredKey, StoredObject};

/// Whether encoded counters have the first format. Later releases always write `newest_forgotten_token`.
pub fn counters_are_first(bytes: &[u8]) -> bool {
    disk::Counters::decode(bytes)
        .is_ok_and(|it| it.table_version == 0 && it.newest_forgotten_token.is_none())
}

/// Whether an encoded batch has the first format; `None` if it fits both. A request for locks never fits both.
pub fn batch_is_first(bytes: &[u8]) -> Option<bool> {
    match decode_commands(bytes) {
        Ok(commands) if commands.iter().all(fits_both_formats) => None,
        Ok(_) => Some(false),
        Err(_) => Some(decode_batch(bytes).is_ok()),
    }
}

fn fits_both_formats(command: &Command) -> bool {
    match command {
        Command::Operate(it) => !matches!(
            it.operation,
            Operation::Acquire(_) | Operation::Delegate { .. }
        ),
        Command::OpenSession(_)
        | Command::Renew(_)
        | Command::Expire { .. }
        | Command::Break(_)
        | Command::TrimHistory { .. } => true,
        _ => false,
    }
}

/// The commands of a batch, each as a [`Command::FirstFormat`]. A batch that consists of those already stays as it is.
pub fn decode_batch(bytes: &[u8]) -> Result<Vec<Command>, StoredDataError> {
    let commands = decode_commands(&renumber(bytes, layouts::BATCH)?)?;
    let marked = commands.into_iter().map(|command| match command {
        Command::FirstFormat(_) => command,
        _ => Command::FirstFormat(Box::new(command)),
    });
    Ok(marked.collect())
}

fn decode_commands(bytes: &[u8]) -> Result<Vec<Command>, StoredDataError> {
    Ok(stored::decode_batch(disk::Batch::decode(bytes)?)?)
}

/// An object of the lock table.
pub fn decode_object(key: &StoredKey, bytes: &[u8]) -> Result<StoredObject, StoredDataError> {
    let layout: Layout = match key {
        StoredKey::Reply(..) => layouts::OPERATION_REPLY,
        StoredKey::Claim(_) => layouts::CLAIM,
        StoredKey::Delegation(_) => layouts::DELEGATION_STATE,
        StoredKey::History(_) => layouts::HISTORY_RECORD,
        _ => &[],
    };
    let mut object = stored::decode_object(key, &renumber(bytes, layout)?)?;
    if let StoredObject::Reply(OperationReply::Refused(Refusal::Deadlock(cycle))) = &mut object {
        // A node that gets this reply from its log keeps no more edges either.
        cycle.truncate(CYCLE_EDGES_MAX);
    }
    Ok(object)
}

/// A record of a sidecar's state directory.
pub fn decode_state_record(bytes: &[u8]) -> Result<state::Record, DecodeError> {
    state::Record::decode(&*renumber(bytes, layouts::STATE_RECORD)?)
}
