//! The session with the cluster: its lease, its operations, and whether the cluster has a quorum.

pub mod backoff;
pub mod cluster_session;
pub mod concurrency_limit;
pub mod lease;
pub mod node_reports;
pub mod operation_queue;
pub mod quorum;
pub mod safe_deadline;
