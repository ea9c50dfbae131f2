//! No lock is held by nobody. After a failed request, a hang-up or a release, the claim is gone once its pod has been
//! [served](crate::connections) for [`FREE_WITHIN_US`]. Where the manual lets the claim stay, its [`Remainder`] comes on top.

use std::time::Duration;

use sidelock::sidecar::lock_manager::state::LockManager;
use sidelock::table::Table;

use super::turn_order::may_be_served;
use crate::connections::Connections;
use crate::model::{ClaimNumber, Kind, Model, ModelClaim, NEVER, Remainder, at_most_us};
use crate::settings::TTL_MS;

pub const FREE_WITHIN_US: u64 = 1_500_000;

/// When the claim must be gone, unless another fault comes first.
pub fn deadline(claim: &ModelClaim, connections: &Connections) -> u64 {
    let Some((abandoned_at, remainder)) = claim.abandoned else {
        return NEVER;
    };
    let (served_since, stays) = match remainder {
        Remainder::Nothing => (connections.served_since(claim.pod), Duration::ZERO),
        Remainder::MinHold => (connections.served_since(claim.pod), claim.min_hold),
        // Any sidecar may still have a renewal to deliver.
        Remainder::Lease => (connections.all_served_since(), longest_stay(claim)),
    };
    abandoned_at.max(served_since) + at_most_us(stays) + FREE_WITHIN_US
}

/// A sidecar that has nothing left to give back may exit, so its failed durable requests must have left nothing by then.
/// Only a minimum hold can stay, if the lease has expired before the give-back.
pub fn is_given_back(claim: &ModelClaim, manager: &LockManager) -> bool {
    claim.kind == Kind::Durable
        && matches!(claim.abandoned, Some((_, Remainder::Nothing)))
        && claim.min_hold.is_zero()
        && manager.pending_give_backs() == 0
}

fn longest_stay(claim: &ModelClaim) -> Duration {
    // A queued claim waits for one lease without its app, and may then hold for another.
    let leases = 1 + u32::from(claim.tokens.is_empty());
    let session = Duration::from_millis(TTL_MS) * u32::from(claim.has_lost_pod);
    claim.longest_ttl * leases + claim.min_hold + session
}

/// A delegation keeps the name of its first claim. The claims under it are checked when an app reads the lock.
pub fn check(now: u64, model: &Model, table: &Table) -> Result<(), String> {
    for (name, lock) in table.locks_after(None) {
        let claims = lock.holders.claims().chain(lock.queue.claims());
        let claims = claims
            .filter(|it| table.delegation_state(**it).is_none() && !may_be_served(table, **it));
        for record in claims.filter_map(|it| table.claim(*it)) {
            if let Some(claim) = ClaimNumber::of(&record.info).map(|it| &model[it])
                && !claim.may_exist(now)
            {
                return Err(format!(
                    "{name} has a claim of nobody: {record:?}\n{claim:?}"
                ));
            }
        }
    }
    Ok(())
}
