//! How slow the disks of the voters and the links between them are, and what a leader does about it.

pub mod comparison;
pub mod delays;
pub mod monitor;
