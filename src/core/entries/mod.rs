//! Connects the pure leader with Raft: proposes its log entries, and distributes their replies and effects.

pub(crate) mod effect_dispatcher;
pub mod fleet_map;
pub mod policy_feed;
mod proposed_entry;
pub mod proposer;
pub mod sidecar_version;
pub(crate) mod stream_outbox;
pub(crate) mod watchers;
