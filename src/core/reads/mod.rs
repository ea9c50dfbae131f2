//! Reads the lock table for sidecars and operators: confirms that this node leads, and waits for changes.

pub(crate) mod queries;
pub(crate) mod replies;
pub mod resolved_read;
pub mod scanner;
pub mod table_age;
pub mod table_reader;
