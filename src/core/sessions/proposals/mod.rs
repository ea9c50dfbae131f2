//! Decides which commands go into the next log entry: rules O1 to O4 of `docs/internals/protocol.md`.

pub mod entry_limit;
mod fair_queue;
pub mod proposal_queue;
pub(super) mod proposed_entry;
