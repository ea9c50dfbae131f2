//! Commands that show how claims get in each other's way.

pub mod contention;
pub mod deadlocks;
pub mod lock_order;
mod report;
pub mod sessions;
