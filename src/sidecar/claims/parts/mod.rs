//! The parts of a claim that have rules of their own.

pub mod bindings;
pub mod callers;
pub mod delivery;
pub mod lease;
pub mod placement;
pub mod withdrawal;
