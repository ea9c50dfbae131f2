//! JSON for fleets: the clusters, and which of them serves which hash slots. Also the order of the requests that change a
//! fleet, without I/O: the command line and the simulation send them.

pub mod body;
pub mod directory;
pub mod membership;
pub mod moves;
pub mod owners;
pub mod requests;
pub mod slot_move;
pub mod survey;
#[cfg(test)]
mod test_fleet;
