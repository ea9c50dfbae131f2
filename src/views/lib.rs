//! JSON that sidecars and nodes have in common: locks, history, deadlocks, waits, sessions and problems.
//!
//! The command line reads responses into the same types, which borrow from the parsed JSON. It also calls servers of earlier
//! releases, so a new field needs `Option` or `#[serde(default)]`.

pub mod app;
pub mod backup;
pub mod claim_name;
pub mod cluster;
pub mod consents;
pub mod contention;
pub mod explanation;
mod explanation_text;
pub mod fleet;
pub mod freshness;
pub mod held_locks;
pub mod history;
pub mod json_values;
pub mod lease;
pub mod lock_order;
pub mod locks;
pub mod policies;
mod policy_numbers;
pub mod problem;
pub mod sessions;
pub mod waits;
