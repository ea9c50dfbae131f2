//! The lock manager: decides what a request, a reply of the cluster or a timeout changes.
//!
//! `state.rs` has its parts, and `interface/` its public methods. They change claims only through a `Step` (`step.rs`), whose
//! rules are in three folders:
//! - `lifecycle/`: what happens to every kind of claim, from its admission to its end.
//! - `session_claims/`: the operations and events of the session, and the locks that are delegated to it.
//! - `calls/`: requests outside of the session, for durable claims, Redis keys and reads.

pub mod calls;
mod drain_stage;
mod errors;
mod interface;
mod lifecycle;
pub mod responses;
mod retry_estimator;
mod session_claims;
pub mod state;
mod step;
