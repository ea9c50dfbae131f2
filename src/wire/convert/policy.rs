//! Policies and closures, in the log, on disk and in messages to sidecars.

use std::sync::Arc;

use super::error::{ConvertResult, require};
use crate::{convert_struct, disk, v1};
use sidelock_table::Table;
use sidelock_table::command::{Closure, Policy, PolicySet};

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
