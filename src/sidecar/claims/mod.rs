//! The claims of this sidecar's apps. Start with `store.rs`.

pub mod access;
pub mod blockers;
pub mod claim;
mod client_waiters;
pub mod ended_ids;
pub mod endings;
pub mod footprint;
pub mod lifecycle;
pub mod long_queues;
pub mod moving;
pub mod parts;
pub mod reports;
pub mod store;
pub mod timeouts;
pub mod tombstones;
pub mod view;
