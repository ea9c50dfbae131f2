//! Decides which commands go into the next log entry: rules O1 to O4, P1 and P2 of `docs/internals/protocol.md`.

pub(crate) mod checked_releases;
pub mod command_bytes;
pub mod entry_limit;
pub mod entry_spacing;
mod fair_queue;
pub mod next_entry;
mod pipeline;
pub mod proposal_queue;
