//! Decides which commands go into the next log entry: rules O1 to O4 of `docs/internals/protocol.md`.

pub(crate) mod checked_releases;
pub mod command_bytes;
pub mod entry_limit;
mod fair_queue;
pub mod next_entry;
pub mod proposal_queue;
