//! Renews the leases of durable claims. A renewal never shortens a lease, and no promise reaches beyond the maximum hold time.

use std::sync::Arc;
use std::time::Duration;

use super::call::{ProposedRenewal, Stage, Step};
use super::claims::with_queue_time;
use super::planner::{Checked, CurrentLease, Planner};
use crate::proposals::next_entry::{Proposal, RenewalPace};
use sidelock_table::GrantStage;
use sidelock_table::claim::EndCause;
use sidelock_table::command::LeaseRenewal;
use sidelock_table::durable::lease::LeaseState;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::id::ClaimId;
use sidelock_table::reply::{DurableReply, RenewedLease};
use sidelock_table::version::Feature;

/// A renewal of the last lease gives its sidecar a safe time, but moves the end of the lease by a commit time. It does so only until
/// the lease ends this long after the maximum hold time.
const LAST_LEASE_SLIP_MS: u32 = 250;

impl Planner<'_> {
    /// `ttl_ms` is 0 for a lease as long as the last one.
    pub(super) fn renew(
        &mut self,
        id: &ClaimId,
        ttl_ms: u32,
        value: Option<Arc<str>>,
        is_confirmation: bool,
    ) -> Checked<Step> {
        let id = self.find_claim(id)?;
        self.require_served(&id)?;
        let claim = self.table.durable_claim(&id);
        let current = claim.and_then(|claim| self.lease(claim));
        // A claim that awaits consent has no lease yet, so only its terms can change.
        let Some(claim) = claim.filter(|_| current.is_some() || ttl_ms > 0 || value.is_some())
        else {
            return Ok(Step::Reply(self.table.renewal_reply(&id, None)));
        };
        let mut renewal = LeaseRenewal {
            claim,
            ttl_ms: 0,
            based_on: GrantStage::Unconfirmed.first_renewal(),
            value,
            is_last: false,
            requested_ttl_ms: Some(ttl_ms).filter(|ms| *ms > 0),
            is_confirmation: is_confirmation && current.is_some(),
        };
        let mut proposed = ProposedRenewal {
            id,
            claim,
            refusal: None,
            only_publishes: false,
            promised_max_ms: u32::MAX,
            queue_time_max: Duration::ZERO,
        };
        if let Some(current) = current {
            self.extend_lease(&current, &mut renewal, &mut proposed);
        }
        // Propose at once if the app or a waiter is blocked by this renewal.
        let pace = match GrantStage::of(renewal.based_on) {
            GrantStage::Unconfirmed => RenewalPace::AtOnce,
            GrantStage::Confirmed if self.table.has_waiters_behind(claim) => RenewalPace::AtOnce,
            GrantStage::Confirmed | GrantStage::InUse => RenewalPace::Batched,
        };
        self.next_stage = Some(Stage::Renewing(proposed));
        Ok(Step::Propose(Proposal::LeaseRenewal(renewal, pace)))
    }

    fn extend_lease(
        &self,
        current: &CurrentLease<'_>,
        renewal: &mut LeaseRenewal,
        proposed: &mut ProposedRenewal,
    ) {
        let (lease, hold_left_ms) = (current.lease, current.hold_left_ms.unwrap_or(u32::MAX));
        let requested_ms = renewal.requested_ttl_ms.unwrap_or(lease.default_ttl_ms());
        let was_last = lease.state == LeaseState::Last;
        let slip_ms = current.left_ms.saturating_sub(hold_left_ms);
        if was_last && (hold_left_ms == 0 || slip_ms > LAST_LEASE_SLIP_MS) {
            proposed.only_publishes = renewal.value.is_some();
        } else {
            renewal.ttl_ms = requested_ms.min(hold_left_ms).max(current.left_ms).max(1);
        }
        renewal.based_on = lease.number;
        // A shorter renewal keeps the rest of the lease. An older table would revoke the claim if that counted as its last lease.
        renewal.is_last = requested_ms >= hold_left_ms
            || current.left_ms >= hold_left_ms && self.table.has(Feature::LastLeases);
        // The lease is renewed also if the table has no room for the value.
        if let Some(value) = &renewal.value {
            proposed.refusal = self.table.value_quota_refusal(renewal.claim, value);
            renewal.value.take_if(|_| proposed.refusal.is_some());
        }
        // The time by which the lease has slipped is not promised.
        proposed.promised_max_ms = match was_last {
            true => hold_left_ms,
            false => current.stated_hold_left_ms.unwrap_or(u32::MAX),
        };
        let hold_after_lease_ms = hold_left_ms.saturating_sub(renewal.ttl_ms);
        proposed.queue_time_max = Duration::from_millis(hold_after_lease_ms.into());
    }

    /// `renewed` is `None` if the table has not extended the lease.
    pub(super) fn finish_renewal(
        &self,
        proposed: &ProposedRenewal,
        mut renewed: Option<RenewedLease>,
        queued: Duration,
    ) -> DurableReply {
        // If the claim was given back, its id may have passed to another claim, whose lease was not renewed.
        renewed.take_if(|_| self.table.last_claim_with(&proposed.id) != Some(proposed.claim));
        if let Some(lease) = &mut renewed {
            // For an empty lease, a sidecar would report an error to its waiter without giving the grant back.
            lease.ttl_ms = lease.ttl_ms.min(proposed.promised_max_ms.max(1));
        }
        let mut reply = self.table.renewal_reply(&proposed.id, renewed);
        if let DurableReply::Found(view) = &mut reply {
            self.fill_lease_left(view);
        }
        // A sidecar reports `claim-lost` for a renewal with a value if the reply shows an ending.
        let is_published = proposed.only_publishes && hide_last_lease(&mut reply);
        if let Some(refusal) = &proposed.refusal
            && (renewed.is_some() || is_published || self.table.is_durable_waiting(proposed.claim))
        {
            return DurableReply::Refused(refusal.clone());
        }
        with_queue_time(reply, queued.min(proposed.queue_time_max))
    }
}

/// Returns whether the claim holds its last lease.
fn hide_last_lease(reply: &mut DurableReply) -> bool {
    let DurableReply::Found(DurableView {
        stage: DurableStage::Holding { ending, .. },
        ..
    }) = reply
    else {
        return false;
    };
    ending.take_if(|it| *it == EndCause::MaxHold).is_some()
}
