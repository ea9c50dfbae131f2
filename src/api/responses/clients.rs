//! JSON about the claims of a client.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use super::claims::has_ended;
use sidelock_sidecar::service::{ClaimReason, ClaimState, ClaimView};
use sidelock_table::duration::millis;
use sidelock_table::id::ClaimId;

/// The state of the claims in a renewal. Each of them is in one of the two maps, under its id.
#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = ClientRenewal)]
pub(crate) struct ClientRenewalBody {
    /// For how long nobody else can get the locks, from the moment when the client sent the request. 0 for a claim that
    /// waits or is in jeopardy.
    safe_for_ms: BTreeMap<String, u64>,
    /// When to renew again: the least `renew_in_ms` of these claims. Absent if none of them has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    renew_in_ms: Option<u64>,
    /// The `reason` of each claim that has ended, or else its `state`; `not-found` for an unknown or durable claim.
    ended: BTreeMap<String, String>,
}

impl ClientRenewalBody {
    pub(crate) fn add(&mut self, view: &ClaimView) {
        let id = view.claim_id.to_string();
        if has_ended(view.state) {
            let reason = view.reason.map_or(view.state.as_str(), ClaimReason::as_str);
            self.ended.insert(id, reason.to_owned());
        } else {
            self.safe_for_ms.insert(id, view.safe_for.map_or(0, millis));
            let times = [self.renew_in_ms, view.renew_in().map(millis)];
            self.renew_in_ms = times.into_iter().flatten().min();
        }
    }

    /// A release that has overtaken the renewal is not a loss.
    pub(crate) fn has_lost_claims(&self) -> bool {
        self.ended
            .values()
            .any(|why| why != ClaimState::Released.as_str())
    }

    pub(crate) fn add_unknown(&mut self, id: &ClaimId) {
        self.ended.insert(id.to_string(), "not-found".to_owned());
    }
}
