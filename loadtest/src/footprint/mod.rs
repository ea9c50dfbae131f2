//! The parts of the scenario `footprint`: floods against a sidecar and nodes that have memory limits.

mod bystander;
mod connection;
pub mod deployment;
pub mod flood;
pub mod kinds;
mod monitor;
pub mod recovery;
