//! Carries the connection of a sidecar to a member that the sidecar cannot reach itself.

mod reachability;
pub mod registry;
pub mod service;
