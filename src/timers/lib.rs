//! Decisions about the lock table that depend on time: when sessions and durable leases end, and how hot locks change hands. They
//! get the time as an argument, so simulations run them without a node.

mod arrival_times;
pub mod deadlines;
pub mod expiry_timers;
pub mod give_up_ages;
pub mod grace_period;
pub mod hot_locks;
pub mod lease_timers;
pub mod revision_ages;
pub mod sweeper;
pub mod wait_limits;
pub mod wait_times;
