//! The settings that all nodes of a cluster must agree on, and which nodes may lead while they differ.

pub mod eligibility;
pub mod known;
mod reports;
pub mod setting;
