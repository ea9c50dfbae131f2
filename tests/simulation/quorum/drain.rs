//! A sidecar stops in order, with the steps of `src/sidecar/runtime/drain.rs`. Its apps go on until the process has ended.

use rand::RngExt;
use sidelock::sidecar::ids::CallerId;
use sidelock::sidecar::lock_manager::state::LockManager;

use crate::faults::restart_process;
use crate::world::{PODS, World};

const CLOSE_TIMEOUT_US: u64 = 1_000_000;

#[derive(Clone, Copy)]
pub struct Drain {
    awaits: Awaited,
    until: u64,
}

#[derive(Clone, Copy)]
enum Awaited {
    Holders,
    Releases,
    SessionEnd { caller: CallerId, keeps_state: bool },
}

impl Drain {
    pub fn closes_session(self) -> bool {
        matches!(self.awaits, Awaited::SessionEnd { .. })
    }
}

impl World {
    pub fn drain_pod(&mut self) {
        let pod = &mut self.pods[self.rng.random_range(0..PODS)];
        if pod.drain.is_none() && pod.paused_until <= self.now_us {
            pod.change(self.now_us, LockManager::start_drain);
            self.coverage
                .add("drains_with_holders", pod.manager.needs_session().into());
            let timeout_us = [100_000, 1_000_000, 5_000_000][self.rng.random_range(0..3)];
            pod.drain = Some(Drain {
                awaits: Awaited::Holders,
                until: self.now_us + timeout_us,
            });
        }
    }

    pub fn continue_drain(&mut self, number: usize) {
        let (now, pod) = (self.now_us, &mut self.pods[number]);
        let Some(Drain { awaits, until }) = pod.drain else {
            return;
        };
        let has_happened = match awaits {
            Awaited::Holders => pod.manager.unfinished_claims() == 0,
            Awaited::Releases => pod.manager.is_idle(),
            Awaited::SessionEnd { caller, .. } => {
                pod.responses.contains_key(&(pod.process, caller))
            }
        };
        if !has_happened && now < until {
            return;
        }
        let awaits = match awaits {
            Awaited::Holders => Awaited::Releases,
            Awaited::Releases => {
                let keeps_state = pod.manager.pending_give_backs() > 0;
                let can_close = !pod.manager.needs_session();
                match can_close
                    .then(|| pod.change(now, LockManager::close_session))
                    .flatten()
                {
                    Some(caller) => Awaited::SessionEnd {
                        caller,
                        keeps_state,
                    },
                    None => return self.end_drain(number, true),
                }
            }
            Awaited::SessionEnd { keeps_state, .. } => {
                self.coverage.add("sessions_closed", has_happened.into());
                return self.end_drain(number, keeps_state);
            }
        };
        pod.drain = Some(Drain {
            awaits,
            until: now + CLOSE_TIMEOUT_US,
        });
    }

    fn end_drain(&mut self, pod: usize, keeps_state: bool) {
        let seed = (!keeps_state).then(|| self.rng.random());
        let resumed = restart_process(self, pod, seed);
        self.coverage
            .add("claims_resumed_after_drains", resumed as u64);
    }
}
