//! The routes of a node in a fleet. Each one answers for the whole fleet, or names the clusters that it does not cover.

pub(super) mod directory;
pub(super) mod forward;
pub(super) mod handover;
pub(super) mod middleware;
pub(super) mod placement;
mod scope;
