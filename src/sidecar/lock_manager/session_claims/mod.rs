//! Claims and delegations that last as long as the session, and what the cluster reports about them.

mod events;
pub mod local_locks;
mod local_queues;
mod reconcile;
mod releases;
mod replies;
mod session_changes;
mod turns;
