//! An operator sets and removes random policies while apps use the locks.

use rand::RngExt;
use rand::rngs::StdRng;
use sidelock::table::command::{Command, Policy};

use crate::apps::plan::POPULAR_LOCK;
use crate::transcript;
use crate::world::{PODS, World};

/// Within a team's prefix. Some cover others.
const PREFIXES: [&str; 6] = ["", "a", "b", "d", "d0", "job-"];

impl World {
    /// Before `finalize`, the leader drops the field, so call this again later.
    pub fn group_waiters(&mut self) {
        let team = self.pods[0].team();
        self.propose(Command::SetPolicy {
            prefix: format!("{team}{POPULAR_LOCK}").into(),
            policy: Some(Policy {
                groups_waiters: true,
                ..Policy::default()
            }),
        });
    }

    pub fn change_policy(&mut self) {
        let rng = &mut self.rng;
        let team = self.pods[rng.random_range(0..PODS)].team();
        let name = PREFIXES[rng.random_range(0..PREFIXES.len())];
        let mut policy = rng.random_ratio(2, 3).then(|| random_policy(rng));
        if let Some(policy) = policy.as_mut().filter(|_| name == "b") {
            (policy.after, policy.order_enforced) = (vec![format!("{team}a").into()], rng.random());
        }
        self.model.has_hold_policy |= policy.as_ref().is_some_and(|it| it.hold_max_ms.is_some());
        if let Some(policy) = &mut policy {
            policy.groups_waiters = self.turn_order.allows_grouping;
        }
        let command = Command::SetPolicy {
            prefix: format!("{team}{name}").into(),
            policy,
        };
        transcript::record(self.now_us, format_args!("{command:?}"));
        self.propose(command);
    }
}

fn random_policy(rng: &mut StdRng) -> Policy {
    let mut sometimes =
        |range: std::ops::Range<u32>| rng.random_ratio(1, 4).then(|| rng.random_range(range));
    Policy {
        ttl_max_ms: sometimes(4_000..6_000),
        hold_max_ms: sometimes(500..3_000),
        wait_max_ms: sometimes(1_000..8_000),
        claims_max: sometimes(2..10),
        waiters_max: sometimes(1..6),
        lock_delay_ms: sometimes(50..400).unwrap_or(0),
        delegation_disabled: rng.random_ratio(1, 3),
        ..Policy::default()
    }
}
