//! The leader's timers for sessions and durable leases. They get the time as an argument and return commands for the lock
//! table, so simulations run them without a node.

pub mod expiry_timers;
pub mod grace_period;
pub mod lease_timers;
pub mod revision_ages;
