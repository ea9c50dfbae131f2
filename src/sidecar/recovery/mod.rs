//! Saves state in the sidecar's state directory, from which the next process continues.

pub mod claim_record;
pub mod record;
pub mod record_codec;
pub mod resume;
pub mod snapshot_draft;
pub mod state_dir;
pub mod state_writer;
mod write_barriers;
