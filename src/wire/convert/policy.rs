//! Policies and closures, in the log, on disk and in messages to sidecars.

use std::sync::Arc;

use super::error::{ConvertResult, require};
use crate::{disk, v1};
use sidelock_table::Table;
use sidelock_table::command::{Closure, Policy, PolicySet};
use sidelock_table::id::Revision;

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
        Ok((item.prefix.into(), policy.into()))
    });
    items.collect()
}

impl From<&Policy> for v1::Policy {
    fn from(policy: &Policy) -> Self {
        Self {
            lock_delay_ms: policy.lock_delay_ms,
            semaphore_limit: policy.semaphore_limit,
            waiters_max: policy.waiters_max,
            description: policy.description.to_string(),
            owner: policy.owner.to_string(),
            ttl_default_ms: policy.ttl_default_ms,
            ttl_max_ms: policy.ttl_max_ms,
            hold_max_ms: policy.hold_max_ms,
            wait_max_ms: policy.wait_max_ms,
            claims_max: policy.claims_max,
            wait_budget_ms: policy.wait_budget_ms,
            delegation_disabled: policy.delegation_disabled,
            after: policy.after.iter().map(ToString::to_string).collect(),
            order_enforced: policy.order_enforced,
            consent: policy.consent.as_ref().map(Into::into),
        }
    }
}

impl From<v1::Policy> for Policy {
    fn from(policy: v1::Policy) -> Self {
        Self {
            lock_delay_ms: policy.lock_delay_ms,
            semaphore_limit: policy.semaphore_limit,
            waiters_max: policy.waiters_max,
            description: policy.description.into(),
            owner: policy.owner.into(),
            ttl_default_ms: policy.ttl_default_ms,
            ttl_max_ms: policy.ttl_max_ms,
            hold_max_ms: policy.hold_max_ms,
            wait_max_ms: policy.wait_max_ms,
            claims_max: policy.claims_max,
            wait_budget_ms: policy.wait_budget_ms,
            delegation_disabled: policy.delegation_disabled,
            after: policy.after.into_iter().map(Into::into).collect(),
            order_enforced: policy.order_enforced,
            consent: policy.consent.map(Into::into),
        }
    }
}

impl From<&Closure> for disk::Closure {
    fn from(closure: &Closure) -> Self {
        Self {
            reason: closure.reason.to_string(),
            operator: closure.operator.to_string(),
            grace_ms: closure.grace_ms,
            revokes: closure.revokes,
            reopens: closure.reopens,
            since: closure.since.0,
            is_revoking: closure.is_revoking,
        }
    }
}

impl From<disk::Closure> for Closure {
    fn from(closure: disk::Closure) -> Self {
        Self {
            reason: closure.reason.into(),
            operator: closure.operator.into(),
            grace_ms: closure.grace_ms,
            revokes: closure.revokes,
            reopens: closure.reopens,
            since: Revision(closure.since),
            is_revoking: closure.is_revoking,
        }
    }
}

/// The locks whose holders are asked to leave.
pub fn encode_closed_locks(table: &Table) -> v1::ClosedLocks {
    let slots = table.placement().closing_slots();
    v1::ClosedLocks {
        prefixes: table
            .closures()
            .map(|(prefix, _)| prefix.to_string())
            .collect(),
        slots: slots.map(|(slot, _)| slot.number().into()).collect(),
    }
}
