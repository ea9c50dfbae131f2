//! Decides about the requests of sidecars. Those of a session pass a gate on their way to the log (`sessions`). A *call* is a
//! request about a durable claim or a Redis key, which can take several steps (`call`).

pub mod call;
mod claims;
pub mod delegations;
mod keys;
mod plan;
mod planner;
mod renewals;
pub mod rights;
pub mod sessions;
pub mod wait;
