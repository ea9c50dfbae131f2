//! This node's copy of the lock table, with the background tasks that keep its timers running.

pub mod age_exchange;
pub mod applied_times;
mod deadlock_search;
pub mod replicated_table;
