//! `sidelock keeper`: does for a cluster in Kubernetes what an operator would do by hand. Start with `steps.rs`.
//!
//! The keeper has no state. It compares what is with what should be, and repeats each change until it succeeds. The cluster
//! refuses changes that would cost it the quorum, so a second keeper does no harm.

mod certificates;
mod kubernetes;
mod membership;
mod nodes;
mod reconcile;
pub mod restore;
mod retry;
mod rollout;
mod steps;
mod token_keys;
mod volumes;
mod workload;

pub use nodes::{NODES_MAX, Nodes};
pub use retry::Deadline;
pub use steps::{KubernetesArgs, keep, prepare};
pub use volumes::VolumeArgs;
