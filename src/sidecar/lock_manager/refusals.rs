//! Turns the cluster's refusals into errors for apps.

use std::sync::Arc;
use std::time::Duration;

use crate::service::{ClaimError, Denial, LockContention, Unavailable};
use sidelock_table::reply::Refusal;
use sidelock_wire::queries::NamePrefix;

/// The error for an app whose claim the cluster has refused. `retry_after` gets the number of waiting claims.
pub(super) fn refusal_error(
    name_prefix: &NamePrefix,
    identity: Option<&Arc<str>>,
    refusal: Refusal,
    retry_after: impl FnOnce(u32) -> Duration,
) -> ClaimError {
    match refusal {
        Refusal::Held {
            lock,
            holder,
            holder_count: _,
            waiter_count,
        } => ClaimError::Held(LockContention {
            lock: name_prefix.strip(&lock),
            holder: Some(Box::new(holder)),
            waiters: waiter_count,
            retry_after: retry_after(waiter_count),
            policy: None,
            is_own_lock: false,
        }),
        Refusal::LockDelay { lock, delay_ms } => ClaimError::LockDelay {
            lock: name_prefix.strip(&lock),
            delay: Duration::from_millis(u64::from(delay_ms)),
        },
        Refusal::Deadlock(cycle) => ClaimError::Deadlock(name_prefix.strip_cycle(cycle)),
        Refusal::SemaphoreLimit { lock, limit } => ClaimError::SemaphoreLimit {
            lock: name_prefix.strip(&lock),
            limit,
        },
        Refusal::QueueFull {
            lock,
            waiters_max,
            policy_prefix,
        } => ClaimError::QueueFull {
            lock: name_prefix.strip(&lock),
            waiters_max,
            policy: policy_prefix,
        },
        Refusal::ConsentDenied { by, reason } => ClaimError::ConsentDenied { by, reason },
        Refusal::ConsentTimeout => ClaimError::ConsentTimeout,
        Refusal::Closed {
            lock,
            prefix,
            reason,
        } => ClaimError::Closed {
            lock: name_prefix.strip(&lock),
            prefix,
            reason,
        },
        Refusal::Moved { lock: _, slot } => {
            let retry_after = retry_after(0);
            Unavailable::Moved { slot, retry_after }.into()
        }
        Refusal::TooManyClaims {
            claims_max,
            policy_prefix,
        } => ClaimError::TooManyClaims {
            claims_max,
            policy: policy_prefix,
        },
        Refusal::TableFull {
            quota_bytes,
            own_bytes,
            own_claims,
        } => ClaimError::TableFull {
            quota_bytes,
            own_bytes,
            own_claims,
        },
        Refusal::TooManyConsents { lock, consents_max } => ClaimError::TooManyConsents {
            lock: name_prefix.strip(&lock),
            consents_max,
        },
        Refusal::LockOrder {
            lock,
            held,
            policy_prefix,
        } => ClaimError::LockOrder {
            lock: name_prefix.strip(&lock),
            held: name_prefix.strip(&held),
            policy: policy_prefix,
        },
        Refusal::Invalid(text) => ClaimError::Invalid(text.to_string()),
        Refusal::Denied { lock } => ClaimError::Denied {
            denial: Denial::new(identity, "claim", [lock.as_str()]),
            lock: name_prefix.strip(&lock),
        },
    }
}
