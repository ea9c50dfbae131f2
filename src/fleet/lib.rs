//! Decides which requests change a fleet, and in which order. It does no I/O: the command line and the simulation send them.

pub mod membership;
pub mod owners;
pub mod plan;
pub mod slot_move;
pub mod survey;
#[cfg(test)]
mod test_fleet;
