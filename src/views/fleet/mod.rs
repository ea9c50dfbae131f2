//! JSON for fleets: the clusters, and which of them serves which hash slots.

pub mod body;
pub mod directory;
pub mod moves;
pub mod requests;
