//! The sidecar's copy of the cluster's policies and closures, which the leader keeps current by sending differences.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::frame::{ClosedLocks, IncomingFrame};
use super::stream_error::StreamError;
use sidelock_table::command::PolicySet;
use sidelock_wire::convert::policy::PolicyChanges;

#[derive(Debug, Default)]
pub struct PolicyCopy {
    /// As the leader has stated it. 0 if no leader has, which asks the next one for everything.
    digest: u64,
    policies: Arc<PolicySet>,
    closed: BTreeSet<String>,
}

impl PolicyCopy {
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Takes the changes of the policies out of a frame, and puts all closed locks into it. Returns the policies if they are new.
    ///
    /// # Errors
    /// The changes are for another state than this one.
    pub fn update(
        &mut self,
        frame: &mut IncomingFrame,
    ) -> Result<Option<Arc<PolicySet>>, StreamError> {
        let Some(mut changes) = frame.policy_changes.take() else {
            return Ok(None);
        };
        let slots = std::mem::take(&mut changes.closing_slots);
        let are_policies_new = self.apply(changes)?;
        let prefixes = self.closed.iter().cloned().collect();
        frame.closed_locks = Some(ClosedLocks { prefixes, slots });
        Ok(are_policies_new.then(|| Arc::clone(&self.policies)))
    }

    fn apply(&mut self, changes: PolicyChanges) -> Result<bool, StreamError> {
        if changes.base_digest == 0 {
            *self = Self::default();
        } else if changes.digest == self.digest {
            return Ok(false);
        } else if changes.base_digest != self.digest {
            return Err(StreamError::PolicyCopyDiffers);
        }
        let are_policies_new = changes.base_digest == 0 || !changes.policies.is_empty();
        self.digest = changes.digest;
        for (prefix, policy) in changes.policies {
            let policies = Arc::make_mut(&mut self.policies);
            match policy {
                Some(policy) => policies.insert(prefix, policy),
                None => policies.remove(&prefix),
            };
        }
        self.closed.extend(changes.closed);
        for prefix in &changes.opened {
            self.closed.remove(prefix);
        }
        Ok(are_policies_new)
    }
}
