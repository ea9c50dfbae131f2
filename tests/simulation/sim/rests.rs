//! Bursts of random actions and faults, and between them pauses in which the sessions rest (rule L10).

use sidelock_table::command::Command;
use sidelock_table::id::{RenewalNumber, SessionId};
use sidelock_table::version::NEWEST;

use crate::number;
use crate::settings::TTL_MS;
use crate::world::{PODS, World};

/// Idle delegations are returned after a minute, and released claims may have a minimum hold.
const REST_WITHIN_MS: u64 = 3_600_000;

impl World {
    /// The last renewal of each pod's session, if all of them rest.
    fn resting_sessions(&self) -> Option<Vec<(SessionId, RenewalNumber)>> {
        let resting = |pod: usize| {
            let view = self.pods[pod].manager.mode_view(self.clock(pod));
            view.sessions[0].resting_ttl?;
            let id = self.pods[pod].at_node.gate.session()?;
            let session = self.table.session(id).filter(|it| it.is_resting)?;
            Some((id, session.last_renewal))
        };
        (0..PODS).map(resting).collect()
    }

    fn rest(&mut self) {
        self.settle();
        let end = self.now + REST_WITHIN_MS;
        while self.resting_sessions().is_none() {
            assert!(self.now < end, "at {}: a session does not rest", self.now);
            self.step_by(100);
        }
        // A renewal may still be on its way.
        (0..10).for_each(|_| self.step_by(100));
        let before = self.resting_sessions();
        (0..5 * TTL_MS / 100).for_each(|_| self.step_by(100));
        assert_eq!(
            self.resting_sessions(),
            before,
            "nothing was renewed or has expired"
        );
    }
}

#[test]
fn sessions_rest_between_bursts_and_keep_all_promises_afterwards() {
    let (first, seeds) = (number("SIDELOCK_SEED", 0), number("SIDELOCK_SEEDS", 40));
    let mut grants = 0;
    for seed in first..first + seeds.div_ceil(4) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.durable.is_enabled = seed % 2 == 0;
        world.apply(&Command::SetTableVersion(NEWEST));
        for _ in 0..4 {
            world.rest();
            for _ in 0..100 {
                world.act();
                world.check();
                world.step();
            }
        }
        world.settle();
        grants += world.coverage.grants;
    }
    assert!(grants > seeds, "only {grants} grants");
}
