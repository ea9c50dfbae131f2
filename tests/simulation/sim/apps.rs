//! Random actions: apps claim and release locks, and faults happen. All faults are among those that the protocol permits.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use sidelock_sidecar::lock_manager::state::{Completion, LockManager};
use sidelock_sidecar::recovery::record_codec;
use sidelock_table::id::ClaimId;

use crate::random_claims::random_claim;
use crate::settings::TTL_MS;
use crate::world::{PODS, World};

impl World {
    /// A random action of an app of one pod, or a random fault.
    pub fn act(&mut self) {
        let pod = self.rng.random_range(0..PODS);
        let now = self.clock(pod);
        if self.pods[pod].paused_until > self.now {
            return;
        }
        self.pods[pod].manager.advance(now);
        match self.rng.random_range(0..1_000) {
            0..30 if self.durable.is_enabled => self.release_leftovers(pod),
            30..300 | 400..700 if self.durable.is_enabled => self.act_durably(pod),
            0..400 => self.claim(pod),
            400..960 => {
                let live = self.pods[pod].claims.len();
                if live > 0 {
                    let which = self.rng.random_range(0..live);
                    let id = self.pods[pod].claims.swap_remove(which);
                    self.release(pod, &id);
                }
            }
            960..970 => {
                self.cut(pod);
                self.coverage.cuts += 1;
            }
            970..973 => {
                self.cut(pod);
                self.pods[pod].cut_until = self.now + self.rng.random_range(0..2 * TTL_MS);
            }
            973..975 => {
                self.coverage.slow += 1;
                self.pods[pod].slow_until = self.now + self.rng.random_range(0..2 * TTL_MS);
            }
            990..996 => self.restart(pod),
            975..985 => {
                let long = self.rng.random_range(100..2 * TTL_MS);
                self.pods[pod].incoming_blocked_until = self.now + long;
            }
            985..990 => {
                let long = self.rng.random_range(100..2 * TTL_MS);
                self.pods[pod].paused_until = self.now + long;
                self.coverage.pauses += 1;
            }
            996..998 => self.elect(),
            998..1_000 => {
                self.coverage.stalls += 1;
                self.stalled_until = self.now + self.rng.random_range(50..2 * TTL_MS);
            }
            _ => {}
        }
        let reachable = self.pods[pod].cut_until <= self.now;
        if !self.pods[pod].up && reachable && self.rng.random_range(0..10) < 3 {
            self.connect(pod);
        }
    }

    pub fn claim(&mut self, pod: usize) {
        self.next_claim += 1;
        let id = ClaimId::parse(&format!("c{}", self.next_claim)).expect("an id");
        let mut request = random_claim(&mut self.rng);
        // Runs of equal claims earn and use delegations.
        if let Some(usual) = &self.pods[pod].last_locks
            && self.rng.random_ratio(3, 4)
        {
            request.locks.clone_from(usual);
        }
        self.pods[pod].last_locks = Some(request.locks[..1].to_vec());
        if self.has_short_leases {
            request.ttl = Duration::from_millis(self.rng.random_range(500..100_000));
            if self.rng.random_range(0..4) == 0 {
                request.min_hold = Duration::from_millis(self.rng.random_range(0..600_000));
            }
        }
        let now = self.clock(pod);
        let manager = &mut self.pods[pod].manager;
        if let Completion::Ready(answer) = manager.claim(now, id.clone(), request, Arc::from("")) {
            self.check_answer(pod, &answer);
        }
        self.save_records(pod);
        self.pods[pod].claims.push(id);
    }

    /// Kills the sidecar process and starts another one with the saved state. Frames that were already sent may still reach
    /// the leader, at any time.
    pub fn restart(&mut self, pod: usize) {
        let frames: Vec<_> = self.pods[pod].to_core.drain(..).collect();
        for (due, frame) in frames {
            let late = self.rng.random_range(0..2_000);
            self.stale_frames.push((due + late, frame));
        }
        self.cut(pod);
        let down = self.rng.random_range(0..TTL_MS / 2);
        let now = self.clock(pod);
        let one = &mut self.pods[pod];
        one.manager.advance(now);
        let granted = |manager: &LockManager| {
            let claims = manager.list_claims(now, 10_000, None).items.into_iter();
            let holds = claims.filter(|claim| !claim.tokens.is_empty() && !claim.is_durable);
            let holds = holds.map(|claim| (claim.claim_id, claim.tokens));
            holds.collect::<Vec<_>>()
        };
        self.save_records(pod);
        let one = &mut self.pods[pod];
        let before = granted(&one.manager);
        let saved = std::mem::take(&mut one.saved);
        if self.durable.is_enabled {
            // The attempts of two processes must differ.
            one.config.rng_seed = self.rng.random();
        }
        one.manager = LockManager::resume(one.config.clone(), saved, now);
        one.manager
            .snapshot_records(now)
            .into_iter()
            .for_each(|record| one.saved.apply(record));
        assert_eq!(
            granted(&one.manager),
            before,
            "the new process must know all granted claims and their tokens"
        );
        one.paused_until = self.now + down;
        one.releases.unanswered.clear();
        self.coverage.inherited += before.len() as u64;
        self.drop_durable_calls(pod);
        self.save_records(pod);
    }

    /// Saves the changes of the last step. Frames and responses are sent only afterwards.
    pub fn save_records(&mut self, pod: usize) {
        let one = &mut self.pods[pod];
        for record in one.manager.take_records() {
            let read = record_codec::decode(record_codec::encode(&record)).expect("our own record");
            assert_eq!(read, record);
            one.saved.apply(read);
        }
    }
}
