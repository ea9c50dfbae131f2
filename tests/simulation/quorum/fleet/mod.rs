//! Several simulated clusters that share one namespace. Operators move hash slots between them, are interrupted, and bring back
//! clusters that were restored from a backup.

mod operator;
mod operator_network;
mod pipeline;
mod pods;
mod router;
mod world;

pub use world::FleetWorld;
