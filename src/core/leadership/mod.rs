//! Decides who stands for election, who serves, and who leads next. `policy.rs` decides, and `runner.rs` does the I/O.

mod delays;
pub mod failover;
pub mod handle;
mod health;
mod peers;
pub mod policy;
#[cfg(test)]
mod policy_tests;
mod ranking;
mod report;
pub mod runner;
mod slowness;
