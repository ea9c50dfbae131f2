//! Policies and closures, in the log, on disk and in messages to sidecars.

use std::sync::Arc;

use prost::Message;

use super::error::{ConvertError, ConvertResult, require};
use crate::{convert_struct, disk, v1};
use sidelock_table::command::{Closure, Policy, PolicySet};
use sidelock_table::fleet::hash_slot::HashSlot;

pub fn encode_policies<'a>(
    policies: impl Iterator<Item = (&'a Arc<str>, &'a Policy)>,
) -> v1::Policies {
    let items = policies.map(|(prefix, policy)| v1::PolicyOfPrefix {
        prefix: prefix.to_string(),
        policy: Some(policy.into()),
    });
    v1::Policies {
        items: items.collect(),
    }
}

/// # Errors
/// If an item has no policy.
pub fn decode_policies(policies: v1::Policies) -> ConvertResult<PolicySet> {
    let items = policies.items.into_iter().map(|item| {
        let policy = require("PolicyOfPrefix.policy", item.policy)?;
        Ok((item.prefix.into(), policy.try_into()?))
    });
    items.collect()
}

convert_struct!(Policy <=> v1::Policy {
    lock_delay_ms,
    semaphore_limit,
    waiters_max,
    description,
    owner,
    ttl_default_ms,
    ttl_max_ms,
    hold_max_ms,
    wait_max_ms,
    claims_max,
    wait_budget_ms,
    delegation_disabled,
    groups_waiters,
    after,
    order_enforced,
    consent,
});

convert_struct!(Closure <=> disk::Closure {
    reason,
    operator,
    grace_ms,
    revokes,
    forces,
    reopens,
    since,
    is_revoking,
});

/// All parts of a [`v1::PolicyChanges`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyChanges {
    /// Of the state to which the changes apply; 0 is the empty state.
    pub base_digest: u64,
    pub digest: u64,
    /// In their order. `None` removes the policy of the prefix.
    pub policies: Vec<(Arc<str>, Option<Policy>)>,
    /// No prefix is in both lists.
    pub closed: Vec<String>,
    pub opened: Vec<String>,
    pub closing_slots: Vec<HashSlot>,
}

impl TryFrom<v1::PolicyChanges> for PolicyChanges {
    type Error = ConvertError;

    fn try_from(changes: v1::PolicyChanges) -> ConvertResult<Self> {
        let policies = changes.policies.into_iter().map(|bytes| {
            let item = v1::PolicyOfPrefix::decode(bytes).ok();
            let item = require("PolicyChanges.policies", item)?;
            let policy = item.policy.map(TryInto::try_into).transpose()?;
            Ok((item.prefix.into(), policy))
        });
        Ok(Self {
            base_digest: require("PolicyChanges.base_digest", changes.base_digest)?,
            digest: require("PolicyChanges.digest", changes.digest)?,
            policies: policies.collect::<ConvertResult<_>>()?,
            closed: changes.closed,
            opened: changes.opened,
            closing_slots: decode_slot_numbers(changes.closing_slots),
        })
    }
}

/// Skips numbers that name no slot.
pub fn decode_slot_numbers(numbers: Vec<u32>) -> Vec<HashSlot> {
    let slot = |number: u32| HashSlot::new(number.try_into().ok()?);
    numbers.into_iter().filter_map(slot).collect()
}

/// Collects the parts of a [`v1::PolicyChanges`] on one stream.
#[derive(Debug, Default)]
pub struct PolicyChangeParts(v1::PolicyChanges);

impl PolicyChangeParts {
    /// Adds a part, and returns the whole after the last one. A first part replaces those before it.
    pub fn add_part(&mut self, mut part: v1::PolicyChanges) -> Option<v1::PolicyChanges> {
        let whole = &mut self.0;
        if part.base_digest.is_some() {
            *whole = part;
        } else {
            // A prefix can change again between two parts.
            whole.closed.retain(|it| !part.opened.contains(it));
            whole.opened.retain(|it| !part.closed.contains(it));
            whole.policies.append(&mut part.policies);
            whole.closed.append(&mut part.closed);
            whole.opened.append(&mut part.opened);
            (whole.closing_slots, whole.digest) = (part.closing_slots, part.digest);
        }
        whole.digest.is_some().then(|| std::mem::take(whole))
    }
}
