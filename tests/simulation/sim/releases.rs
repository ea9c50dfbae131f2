//! Checks the answers to releases. Once a release is answered as complete, no read may find its claim in the table.

use std::collections::{BTreeMap, BTreeSet};

use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::lock_manager::state::Completion;
use sidelock_sidecar::service::{ClaimError, ReleaseAnswer};
use sidelock_table::id::ClaimId;
use sidelock_testkit::sidecar::turn_order::may_be_served;

use crate::world::World;

/// The releases of granted claims at one sidecar.
#[derive(Default)]
pub struct Releases {
    pub unanswered: BTreeMap<CallerId, ClaimId>,
    complete: BTreeSet<ClaimId>,
}

impl World {
    /// Releases a claim of the session twice, as a client does that retries.
    pub fn release(&mut self, pod: usize, id: &ClaimId) {
        let now = self.clock(pod);
        let live = self.pods[pod].manager.list_claims(now, 10_000, None).items;
        let is_granted = live
            .iter()
            .any(|claim| claim.claim_id == *id && !claim.tokens.is_empty());
        // A minimum hold keeps a released claim in the table.
        let is_checked = is_granted && !self.has_short_leases;
        for _ in 0..2 {
            match self.pods[pod].manager.release(now, id) {
                _ if !is_checked => {}
                Completion::Ready(result) => self.record_release(pod, id.clone(), &result),
                Completion::Pending(caller) => {
                    let releases = &mut self.pods[pod].releases;
                    releases.unanswered.insert(caller, id.clone());
                }
            }
        }
        self.save_records(pod);
    }

    pub fn record_release(
        &mut self,
        pod: usize,
        id: ClaimId,
        result: &Result<ReleaseAnswer, ClaimError>,
    ) {
        if *result == Ok(ReleaseAnswer::Released) {
            self.pods[pod].releases.complete.insert(id);
            self.check_releases(pod);
        }
    }

    /// A delegation keeps the id of its first claim, but a linearizable read makes the sidecar return it first.
    pub fn check_releases(&self, pod: usize) {
        let sessions = self.table.sessions();
        for (name, claim) in sessions.flat_map(|(id, _)| self.table.claims_of(id)) {
            let id = &claim.info.claim_id;
            assert!(
                !self.pods[pod].releases.complete.contains(id)
                    || self.table.delegation_state(name).is_some()
                    || may_be_served(&self.table, name),
                "at {}: pod {pod} has answered the release of {id}, but the table has {name:?}: {claim:?}",
                self.now
            );
        }
    }
}
