//! Locks that the cluster delegates to this sidecar, and the claims that wait for them here. Start with `store.rs`.

pub mod cluster_replies;
pub mod earned_locks;
pub mod local_lock;
pub mod local_locks;
pub mod next_action;
pub mod store;
pub mod turn;
mod turn_grants;
pub mod wait_queue;
pub mod waiter_batch;
