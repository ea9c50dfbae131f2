//! The tunnels that this node carries: their limit for each connection, and the list for operators.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use sidelock_config::limits::{TUNNELS_LISTED_MAX, TUNNELS_PER_CONNECTION_MAX};
use sidelock_wire::v1;

/// Clones share the tunnels.
#[derive(Debug, Clone, Default)]
pub struct TunnelRegistry(Arc<Mutex<Tunnels>>);

/// The sidecar's end of its connection, and a number below [`TUNNELS_PER_CONNECTION_MAX`].
type TunnelKey = (Option<SocketAddr>, usize);

#[derive(Debug, Default)]
struct Tunnels {
    /// `None` while the tunnel is being opened.
    by_key: BTreeMap<TunnelKey, Option<v1::CarriedTunnel>>,
    open_count: u32,
}

/// A place in the registry. Dropping it frees the place.
#[derive(Debug)]
pub(super) struct Registration {
    registry: TunnelRegistry,
    key: TunnelKey,
}

impl TunnelRegistry {
    /// `None` if the node has `tunnels_max` tunnels, or the connection has its share.
    pub(super) fn reserve(
        &self,
        connection: Option<SocketAddr>,
        tunnels_max: usize,
    ) -> Option<Registration> {
        let mut tunnels = self.lock();
        if tunnels.by_key.len() >= tunnels_max {
            return None;
        }
        let mut keys = (0..TUNNELS_PER_CONNECTION_MAX).map(|number| (connection, number));
        let key = keys.find(|key| !tunnels.by_key.contains_key(key))?;
        tunnels.by_key.insert(key, None);
        let registry = self.clone();
        Some(Registration { registry, key })
    }

    pub fn open_count(&self) -> u32 {
        self.lock().open_count
    }

    /// At most [`TUNNELS_LISTED_MAX`] of the open tunnels.
    pub fn list(&self) -> Vec<v1::CarriedTunnel> {
        let tunnels = self.lock();
        let open = tunnels.by_key.values().flatten();
        open.take(TUNNELS_LISTED_MAX).cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Tunnels> {
        self.0.lock()
    }
}

impl Registration {
    pub fn set_open(&self, tunnel: v1::CarriedTunnel) {
        let mut tunnels = self.registry.lock();
        let before = tunnels.by_key.insert(self.key, Some(tunnel));
        tunnels.open_count += u32::from(before.flatten().is_none());
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut tunnels = self.registry.lock();
        let removed = tunnels.by_key.remove(&self.key);
        tunnels.open_count -= u32::from(removed.flatten().is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnels_are_limited_for_each_connection_and_in_all() {
        let registry = TunnelRegistry::default();
        let reserve = |port| {
            let connection = Some(([127, 0, 0, 1], port).into());
            registry.reserve(connection, TUNNELS_PER_CONNECTION_MAX + 1)
        };
        let greedy: Vec<_> = std::iter::from_fn(|| reserve(1)).collect();
        assert_eq!(greedy.len(), TUNNELS_PER_CONNECTION_MAX);
        let other = reserve(2).unwrap();
        assert!(reserve(3).is_none());
        other.set_open(v1::CarriedTunnel::default());
        assert_eq!((registry.open_count(), registry.list().len()), (1, 1));
        drop(other);
        assert_eq!(registry.open_count(), 0);
        assert!(reserve(3).is_some());
    }
}
