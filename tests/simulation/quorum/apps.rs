//! Apps claim locks in all modes, and update the data that a lock protects. They never check whether they still hold
//! the lock: fencing tokens alone must prevent lost updates.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::Rng;
use rand::rngs::StdRng;
use sidelock::sidecar::claims::claim::Claim;
use sidelock::sidecar::service::{ClaimRequest, ClaimView};
use sidelock::table::claim::Mode;
use sidelock::table::id::ClaimId;

use crate::guarded::{Guarded, Seen as Read};
use crate::random_claims::random_claim;
use crate::world::{PODS, World};

#[derive(Debug, Default)]
pub struct Apps {
    next_claim: u64,
    guarded: BTreeMap<String, Guarded>,
    /// The planned reads and writes, by time and number.
    planned: BTreeMap<(u64, u64), Access>,
    planned_count: u64,
}

#[derive(Debug)]
enum Access {
    Read {
        lock: String,
        token: u64,
        /// The time between read and write.
        work_us: u64,
    },
    Write {
        lock: String,
        token: u64,
        read: Read,
    },
}

impl Apps {
    fn plan(&mut self, at_us: u64, access: Access) {
        self.planned_count += 1;
        self.planned.insert((at_us, self.planned_count), access);
    }

    /// Plans an update for each newly granted exclusive lock. Some updates take longer than the app holds the lock.
    pub fn plan_updates(&mut self, now_us: u64, granted: &[(usize, ClaimView)], rng: &mut StdRng) {
        for (_, view) in granted {
            for (request, token) in view.locks.iter().zip(&view.tokens) {
                if request.mode == Mode::Exclusive {
                    let work_us = match rng.random_range(0..12) {
                        0 => rng.random_range(2_000_000..8_000_000),
                        _ => rng.random_range(1_000..40_000),
                    };
                    let read = Access::Read {
                        lock: request.name.to_string(),
                        token: token.get(),
                        work_us,
                    };
                    self.plan(now_us + rng.random_range(0..20_000), read);
                }
            }
        }
    }

    /// Runs the reads and writes that are due.
    pub fn run_updates(&mut self, now_us: u64) {
        while let Some(entry) = self.planned.first_entry()
            && entry.key().0 <= now_us
        {
            match entry.remove() {
                Access::Read {
                    lock,
                    token,
                    work_us,
                } => {
                    let read = self.guarded.entry(lock.clone()).or_default().read(token);
                    let write = Access::Write { lock, token, read };
                    self.plan(now_us + work_us, write);
                }
                Access::Write { lock, token, read } => {
                    let guarded = self.guarded.entry(lock).or_default();
                    guarded.write(token, read);
                }
            }
        }
    }

    /// The number of updates that were lost although tokens were compared. It must be 0.
    pub fn lost(&self) -> u64 {
        self.guarded.values().map(Guarded::lost).sum()
    }

    pub fn updates(&self) -> u64 {
        self.guarded.values().map(Guarded::updates).sum()
    }

    pub fn refused(&self) -> u64 {
        self.guarded.values().map(|guarded| guarded.refused).sum()
    }

    pub fn lost_without_tokens(&self) -> u64 {
        let lost = self.guarded.values().map(Guarded::lost_without_tokens);
        lost.sum()
    }

    pub fn next_id(&mut self) -> ClaimId {
        self.next_claim += 1;
        ClaimId::parse(&format!("c{}", self.next_claim)).expect("an id")
    }
}

impl World {
    /// An app of a random pod makes a claim or releases one.
    pub fn claim_or_release(&mut self) {
        let pod = self.rng.random_range(0..PODS);
        if self.pods[pod].paused_until > self.now_us {
            return;
        }
        let claims = self.pods[pod].claims.len();
        if claims > 0 && (claims > 12 || self.rng.random_range(0..10) < 5) {
            let which = self.rng.random_range(0..claims);
            self.release(pod, which);
        } else {
            let id = self.apps.next_id();
            let request = random_claim(&mut self.rng);
            self.claim(pod, id, request);
        }
    }

    pub fn claim(&mut self, pod: usize, id: ClaimId, request: ClaimRequest) {
        let pod = &mut self.pods[pod];
        let now = pod.clock(self.now_us);
        pod.manager.advance(now);
        pod.manager.claim(now, id.clone(), request, Arc::from(""));
        pod.claims.push(id);
        pod.check_and_save(now);
    }

    /// Releases one of the claims of a pod.
    pub fn release(&mut self, pod: usize, which: usize) {
        let pod = &mut self.pods[pod];
        let now = pod.clock(self.now_us);
        pod.manager.advance(now);
        let id = pod.claims.swap_remove(which);
        if which.is_multiple_of(2) || pod.manager.release_async(now, &id).is_none() {
            pod.manager.release(now, &id);
        }
        pod.check_and_save(now);
    }

    /// A pod continues here with a claim whose lock was in another cluster.
    pub fn adopt(&mut self, pod: usize, claim: Claim) {
        let pod = &mut self.pods[pod];
        let now = pod.clock(self.now_us);
        pod.manager.advance(now);
        pod.claims.push(claim.id.clone());
        pod.manager.adopt_claim(now, claim);
        pod.check_and_save(now);
    }
}
