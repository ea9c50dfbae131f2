//! How many claims count against each [`crate::command::Policy::claims_max`].

use std::collections::BTreeMap;
use std::sync::Arc;

/// An identity, and the prefix of a policy with [`crate::command::Policy::claims_max`].
pub type QuotaKey = (Arc<str>, Arc<str>);

/// Derived from the live claims and from those that await consent. Has no entry with 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClaimCounts(BTreeMap<QuotaKey, u32>);

impl ClaimCounts {
    pub(crate) fn get(&self, quota: &QuotaKey) -> u32 {
        self.0.get(quota).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, quotas: &[QuotaKey]) {
        for quota in quotas {
            *self.0.entry(quota.clone()).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, quotas: &[QuotaKey]) {
        for quota in quotas {
            if let Some(count) = self.0.get_mut(quota) {
                *count -= 1;
                if *count == 0 {
                    self.0.remove(quota);
                }
            }
        }
    }
}
