//! `sidelock keeper`: does for a cluster in Kubernetes what an operator would do by hand. Start with `command.rs`.
//!
//! The keeper has no state. It compares what is with what should be, and repeats each change until it succeeds. The cluster
//! refuses changes that would cost it the quorum, so a second keeper does no harm.

mod certificates;
mod command;
mod kubernetes;
mod membership;
mod nodes;
mod reconcile;
mod restore;
mod retry;
mod rollout;
mod token_keys;
mod volumes;
mod workload;

pub use command::{Args, run};
