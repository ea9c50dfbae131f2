//! The interface of a system that was started.

use std::collections::BTreeMap;

use async_trait::async_trait;

/// How to reach a system. Only Sidelock has several ways: a sidecar with or without delegations, over TCP or a Unix socket, and for Redis
/// clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Delegated,
    DelegatedSocket,
    /// A sidecar without a state directory.
    DelegatedStateless,
    Direct,
    DirectSocket,
    /// The sidecar's address for Redis clients.
    Redis,
    Only,
}

/// A running system.
#[async_trait]
pub trait RunningSystem: Send + Sync {
    fn url(&self, access: Access) -> String;

    /// The process ids by role.
    fn processes(&self) -> Vec<(&'static str, u32)>;

    fn version(&self) -> String;

    /// The metrics of each process. Only Sidelock has any.
    async fn counters(&self) -> Vec<(&'static str, BTreeMap<String, f64>)> {
        Vec::new()
    }
}
