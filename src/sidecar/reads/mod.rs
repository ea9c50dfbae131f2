//! Reads of locks and diagnostics: from the cluster, from this sidecar's own delegations, or from a cache.

pub mod cache;
pub mod local_reads;
pub mod pending;
