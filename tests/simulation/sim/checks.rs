//! Checks what the sidecars report to apps.

use sidelock_sidecar::service::{ClaimAnswer, ClaimError, ClaimState};

use crate::world::{World, clock};

impl World {
    /// No two apps may believe that they hold incompatible claims.
    pub fn check(&mut self) {
        let durable = self.safe_durable_claims();
        let managers = self.pods.iter().enumerate().map(|(number, pod)| {
            let now = clock(self.now, pod.clock_offset_ms, pod.clock_rate_ppm);
            (number, &pod.manager, now)
        });
        let new = self.beliefs.look(managers, &durable);
        let new = new.unwrap_or_else(|broken| panic!("at {}: {broken}", self.now));
        for (_, view) in new {
            self.coverage.grants += 1;
            self.coverage.local += u64::from(view.granted_locally);
            let of_permits = view.locks[0].mode.limit().is_some();
            self.coverage.permits += u64::from(view.granted_locally && of_permits);
        }
    }

    /// A sidecar that has handled everything that is due must sleep until something else is due.
    pub fn check_sleeps(&mut self, pod: usize) {
        let now = self.clock(pod);
        let manager = &mut self.pods[pod].manager;
        for _ in 0..3 {
            if manager.next_wake(now).is_none_or(|at| at > now) {
                return;
            }
            manager.advance(now);
        }
        panic!(
            "at {now:?}: pod {pod} wakes up without anything to do: {:#?}",
            self.pods[pod].manager.list_claims(now, 100, None)
        );
    }

    /// A claim that the response reports as granted must still be granted.
    pub fn check_answer(&self, pod: usize, answer: &Result<ClaimAnswer, ClaimError>) {
        if let Ok(ClaimAnswer::Granted(view)) = answer {
            assert_eq!(
                view.state,
                ClaimState::Granted,
                "at {}: pod {pod} reports the grant of {} after its deadline",
                self.now,
                view.claim_id
            );
        }
    }
}
