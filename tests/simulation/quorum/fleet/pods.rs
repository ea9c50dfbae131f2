//! Sidecars of a fleet. They have a lock manager for each cluster, and find the right one for each claim.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use sidelock::sidecar::service::ClaimRequest;
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::fleet::hash_slot::HashSlot;
use sidelock::table::id::LockName;

use super::operator::cluster_number;
use super::world::FleetWorld;
use crate::pod::FleetNews;
use crate::random_claims::random_claim;
use crate::world::PODS;

impl FleetWorld {
    /// The cluster that serves a slot, as far as a sidecar knows.
    pub fn route(&self, pod: usize, slot: HashSlot) -> usize {
        let owner = self.placements[pod].owner(slot);
        let number = owner.and_then(|name| cluster_number(name));
        number.unwrap_or(0)
    }

    /// An app of a random pod makes a claim or releases one.
    pub fn claim_or_release(&mut self) {
        let pod = self.rng.random_range(0..PODS);
        let held = self.clusters.iter().enumerate();
        let held: Vec<(usize, usize)> = held
            .flat_map(|(cluster, world)| {
                (0..world.pods[pod].claims.len()).map(move |it| (cluster, it))
            })
            .collect();
        if !held.is_empty() && (held.len() > 12 || self.rng.random_bool(0.5)) {
            let (cluster, claim) = held[self.rng.random_range(0..held.len())];
            self.clusters[cluster].release(pod, claim);
            return;
        }
        let request = random_claim(&mut self.rng);
        let slots = request.locks.iter();
        let slots = slots.map(|lock| HashSlot::of(lock.name.as_str()));
        let places: BTreeSet<usize> = slots.map(|slot| self.route(pod, slot)).collect();
        if places.len() > 1 {
            self.coverage.add("claims_over_two_clusters", 1);
            return;
        }
        let id = self.clusters[0].apps.next_id();
        // Only a claim without a caller follows its lock to the next cluster by itself.
        let hangs_up = request.queue && self.rng.random_bool(0.5);
        for cluster in places {
            let (world, id, request) = (&mut self.clusters[cluster], id.clone(), request.clone());
            match hangs_up {
                true => world.claim_and_hang_up(pod, id, request),
                false => world.claim(pod, id, request),
            }
        }
    }

    /// Sidecars learn where locks are, and continue with waiting claims whose lock has moved.
    pub fn follow_moves(&mut self) {
        for cluster in 0..self.clusters.len() {
            for pod in 0..PODS {
                let news = std::mem::take(&mut self.clusters[cluster].pods[pod].fleet_news);
                for news in news {
                    match news {
                        FleetNews::View(view) => self.placements[pod].update(&view),
                        FleetNews::Moved(slot) => {
                            self.coverage.add("claims_sent_on", 1);
                            self.placements[pod].record_move(&slot)
                        }
                    };
                }
                let departed = self.clusters[cluster].pods[pod]
                    .manager
                    .take_departed_claims();
                for departed in departed {
                    self.placements[pod].record_move(&departed.slot);
                    let next = self.route(pod, departed.slot.slot);
                    self.coverage.add("claims_adopted", 1);
                    self.clusters[next].adopt(pod, departed.claim);
                }
            }
        }
    }

    /// A pod has one clock for all its lock managers.
    pub fn share_clocks(&mut self) {
        for pod in 0..PODS {
            let clock_drift = self.clusters[0].pods[pod].clock_drift;
            for world in &mut self.clusters[1..] {
                let now_us = world.now_us;
                world.pods[pod].replace_clock(clock_drift, now_us);
            }
        }
    }
}

/// An app claims nothing but this lock.
pub fn claim_one(lock: &str) -> ClaimRequest {
    ClaimRequest {
        locks: vec![LockRequest {
            name: LockName::parse(lock).expect("a name"),
            mode: Mode::Exclusive,
        }],
        ttl: Duration::from_secs(600),
        wait: Duration::from_secs(4),
        ..ClaimRequest::default()
    }
}
