//! Reads the lock table for sidecars, operators and replays: confirms that this node leads, and waits for changes.

pub mod execute;
pub mod failure;
pub(crate) mod queries;
pub(crate) mod replies;
mod resolved_read;
mod scanner;
pub mod table_age;
pub mod table_reader;
