//! The end of a run: after the last fault, all claims must be granted, and the lock table must become empty.

use std::collections::BTreeSet;

use sidelock_sidecar::service::ClaimState;

use crate::world::{PODS, World};

impl World {
    /// Ends all faults and releases each claim once it is granted. Panics if claims are left after a minute.
    pub fn settle(&mut self) {
        self.stalled_until = 0;
        self.stop_durable_apps();
        for pod in 0..PODS {
            self.pods[pod].incoming_blocked_until = 0;
            self.pods[pod].paused_until = 0;
            self.pods[pod].cut_until = 0;
            self.pods[pod].slow_until = 0;
            if !self.pods[pod].up {
                self.connect(pod);
            }
        }
        let end = self.now + 60_000;
        loop {
            self.step();
            if self.now.is_multiple_of(100) {
                self.release_leftovers(0);
            }
            let mut live = self.table.durable_claims().count();
            for pod in 0..PODS {
                let now = self.clock(pod);
                let manager = &mut self.pods[pod].manager;
                for view in manager.list_claims(now, 10_000, None).items {
                    live += 1;
                    if view.state == ClaimState::Granted && !view.is_durable {
                        manager.release(now, &view.claim_id);
                    }
                }
                self.save_records(pod);
            }
            let idle = self.pods.iter().all(|pod| pod.manager.is_idle());
            if live == 0 && idle {
                break;
            }
            if self.now >= end {
                let waiting = |pod: usize| {
                    self.pods[pod]
                        .manager
                        .list_claims(self.clock(pod), 100, None)
                        .items
                };
                let waiting: Vec<_> = (0..PODS).map(waiting).collect();
                let claims = self
                    .table
                    .sessions()
                    .flat_map(|(id, _)| self.table.claims_of(id));
                let claims: Vec<_> = claims
                    .map(|(name, claim)| (name, claim, self.table.delegation_state(name)))
                    .collect();
                let leases: Vec<_> = self
                    .table
                    .durable_claims()
                    .map(|(claim, _)| self.table.lease(claim))
                    .collect();
                panic!("claims are left: {waiting:#?}; the table has {claims:#?} and {leases:#?}");
            }
        }
        for pod in &self.pods {
            let unanswered = &pod.releases.unanswered;
            assert!(
                unanswered.is_empty(),
                "releases without an answer: {unanswered:?}"
            );
        }
        let claims = self
            .table
            .sessions()
            .flat_map(|(id, _)| self.table.claims_of(id));
        let claims: Vec<_> = claims
            .filter(|(name, _)| self.table.delegation_state(*name).is_none())
            .collect();
        let ids: BTreeSet<_> = claims
            .iter()
            .map(|(_, claim)| &claim.info.claim_id)
            .collect();
        let records = self
            .table
            .history()
            .filter(|(_, it)| ids.contains(&it.info.claim_id));
        let records: Vec<_> = records.map(|(at, it)| (at, it.claim, &it.event)).collect();
        assert!(
            claims.is_empty(),
            "the table has claims that no sidecar knows: {claims:?}, {records:#?}"
        );
    }
}
