//! A renewal of a durable claim that waits, or awaits consent, sets the lease and the value that the claim will be granted with.

use crate::command::LeaseRenewal;
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::Table;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

impl Table {
    /// Nothing was promised to a waiter, so its lease can also get shorter.
    pub(super) fn renew_waiter(&mut self, context: &mut ApplyContext, renewal: &LeaseRenewal) {
        if mutants::is_active(Mutant::WaiterRenewalDropped) {
            return;
        }
        let has_terms = renewal.requested_ttl_ms.is_some() || renewal.value.is_some();
        if has_terms && self.has(Feature::RenewedTerms) {
            self.renew_pending_consent(context, renewal)
                .or_else(|| self.renew_queued_claim(context, renewal));
        }
    }

    /// `None` if the claim does not await consent.
    fn renew_pending_consent(
        &mut self,
        context: &mut ApplyContext,
        renewal: &LeaseRenewal,
    ) -> Option<()> {
        let mut pending = self.pending_consents.get(&renewal.claim)?.clone();
        let take = &mut pending.take;
        let hold_max_ms = self.hold_max_of(&take.acquire.locks, take.hold_max_ms);
        take.ttl_ms = first_ttl_ms(renewal, hold_max_ms).unwrap_or(take.ttl_ms);
        take.acquire.value = renewal.value.clone().or(take.acquire.value.take());
        pending.changed_at = self.next_revision();
        self.pending_consents.insert(renewal.claim, pending);
        self.mark_consent(context, renewal.claim);
        Some(())
    }

    fn renew_queued_claim(
        &mut self,
        context: &mut ApplyContext,
        renewal: &LeaseRenewal,
    ) -> Option<()> {
        let mut lease = self.leases.get(renewal.claim)?.clone();
        let hold_max_ms = self.hold_max_of(&self.claim(renewal.claim)?.locks, lease.hold_max_ms);
        lease.ttl_ms = first_ttl_ms(renewal, hold_max_ms).unwrap_or(lease.ttl_ms);
        lease.changed_at = self.next_revision();
        if let Some(value) = &renewal.value {
            self.store_value(renewal.claim, value);
        }
        self.set_lease(context, renewal.claim, lease);
        Some(())
    }
}

/// As for a new claim, the first lease ends with the maximum hold time at the latest.
fn first_ttl_ms(renewal: &LeaseRenewal, hold_max_ms: Option<u32>) -> Option<u32> {
    let requested_ms = renewal.requested_ttl_ms?;
    Some(requested_ms.min(hold_max_ms.unwrap_or(u32::MAX)).max(1))
}
