//! Scripts and large states for the lock table.

pub mod large_table;
pub mod largest_commands;
mod largest_fleet_commands;
mod largest_setup;
mod output;
pub mod script;
