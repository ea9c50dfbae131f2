//! Backups: a consistent copy of the lock table with the log that led to it, new clusters that start from one, and replays of
//! the log.

pub mod error;
pub mod export;
pub mod first_state;
pub mod last_success;
pub mod reader;
pub mod replay;
pub mod replayed_table;
pub mod restore;
mod revision_times;
