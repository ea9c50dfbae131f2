//! Sidecars without a real cluster, and the checks of the simulations.

pub mod belief;
pub mod guarded;
pub mod linearizability;
pub mod random_claims;
pub mod refuser;
pub mod settings;
pub mod test_bench;
pub mod trace;
pub mod turn_order;
