//! Adds the sidecar's prefix to the lock names that its apps use, and removes it from what the cluster returns.

use std::sync::Arc;

use sidelock_table::claim::{LockRequest, WaitEdge};
use sidelock_table::command::PolicySet;
use sidelock_table::id::LockName;
use sidelock_table::views::name_filter::NameFilter;

/// The prefix; empty by default.
#[derive(Debug, Clone)]
pub struct NamePrefix(pub Arc<str>);

impl NamePrefix {
    /// The name of an app's lock in the cluster.
    ///
    /// # Errors
    /// A text for the app, if the name becomes too long.
    pub fn add(&self, name: &LockName) -> Result<LockName, String> {
        if self.0.is_empty() {
            return Ok(name.clone());
        }
        LockName::parse(&format!("{}{name}", self.0))
            .map_err(|error| format!("the lock name with this sidecar's prefix {error}"))
    }

    /// The app's name for a lock. Names without the prefix stay as they are.
    pub fn strip(&self, name: &LockName) -> LockName {
        let rest = name.as_str().strip_prefix(&*self.0);
        rest.filter(|_| !self.0.is_empty())
            .and_then(|rest| LockName::parse(rest).ok())
            .unwrap_or_else(|| name.clone())
    }

    /// The locks of a request, with the names that they have in the cluster.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn prefixed_locks(&self, locks: &[LockRequest]) -> Result<Vec<LockRequest>, String> {
        let locks = locks.iter().map(|lock| {
            Ok(LockRequest {
                name: self.add(&lock.name)?,
                mode: lock.mode,
            })
        });
        locks.collect()
    }

    /// The policies that can apply to the locks of this sidecar.
    pub fn own_policies(&self, policies: &PolicySet) -> PolicySet {
        let own = NameFilter::new([&*self.0]);
        let mut policies = policies.clone();
        policies.retain(|prefix, _| own.overlaps(prefix));
        policies
    }

    /// A deadlock, with the app's lock names.
    pub fn strip_cycle(&self, mut cycle: Vec<WaitEdge>) -> Vec<WaitEdge> {
        self.strip_edges(&mut cycle);
        cycle
    }

    pub(super) fn strip_edges(&self, edges: &mut [WaitEdge]) {
        for edge in edges {
            edge.lock = self.strip(&edge.lock);
        }
    }
}
