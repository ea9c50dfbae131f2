//! When the leases of durable claims expire on a node.

use std::collections::BTreeMap;
use std::time::Duration;

use sidelock::platform::clock::Instant;
use sidelock::table::claim::{ClaimInfo, LockRequest, Mode};
use sidelock::table::command::{Acquire, Command, LeaseRenewal, OpenSession, Take};
use sidelock::table::id::{
    ClaimId, ClaimRef, Generation, LockName, RenewalNumber, SessionId, SessionKey,
};
use sidelock::table::reply::Reply;
use sidelock::table::state::lock_table::Table;
use sidelock::table::team::TeamClaimId;
use sidelock::timers::grace_period::GracePeriod;
use sidelock::timers::lease_timers::LeaseTimers;
use sidelock::timers::revision_ages::RevisionAges;

const TERM: Option<u64> = Some(7);
const TTL_MS: u64 = 60_000;

/// A node that applies commands.
#[derive(Default)]
struct Node {
    table: Table,
    timers: LeaseTimers,
    applied: RevisionAges,
    grace: GracePeriod,
    entries: u64,
}

fn at(ms: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(ms))
}

impl Node {
    fn apply(&mut self, now_ms: u64, command: &Command) -> Reply {
        self.entries += 1;
        let (reply, effects) = self.table.apply(self.entries, command);
        let revision = self.table.counters().revision;
        self.applied.record(at(now_ms), revision);
        self.timers
            .apply_effects(at(now_ms), &self.table, &effects, &self.applied);
        reply
    }

    fn with_claim(now_ms: u64) -> (Self, ClaimRef) {
        let mut node = Self::default();
        let open = Command::OpenSession(OpenSession {
            key: SessionKey(1),
            ttl_ms: 10_000,
            identity: "pod".into(),
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        });
        let Reply::SessionOpened { session, .. } = node.apply(now_ms, &open) else {
            panic!("no session");
        };
        node.apply(now_ms, &take(session));
        let claim = node
            .table
            .durable_claim(&TeamClaimId::without_team(&claim_id()))
            .expect("it holds");
        (node, claim)
    }

    fn renew(&mut self, now_ms: u64, claim: ClaimRef) {
        let renewal = LeaseRenewal {
            claim,
            ttl_ms: 0,
            based_on: RenewalNumber(0),
            value: None,
            is_last: false,
            requested_ttl_ms: None,
            is_confirmation: false,
        };
        self.apply(now_ms, &Command::RenewLeases(vec![renewal]));
    }

    /// The time of the first expiry between two times. The node ticks every 50 ms.
    fn first_expiry(&mut self, from: u64, to: u64, serving: Option<u64>) -> Option<u64> {
        (from..=to).step_by(50).find(|now| {
            self.grace.tick(at(*now), serving);
            serving.is_some()
                && !self
                    .timers
                    .take_due(at(*now), &self.grace, &mut 1)
                    .is_empty()
        })
    }
}

fn claim_id() -> ClaimId {
    ClaimId::parse("0123456789abcdef").expect("valid")
}

fn take(session: SessionId) -> Command {
    let lock = LockRequest {
        name: LockName::parse("a").expect("valid"),
        mode: Mode::Exclusive,
    };
    Command::Take(Box::new(Take {
        session,
        attempt: 1,
        fingerprint: 1,
        acquire: Acquire {
            info: ClaimInfo::new(claim_id()),
            locks: vec![lock],
            wait: false,
            metadata: BTreeMap::new(),
            value: None,
            accepts_turn: false,
        },
        ttl_ms: TTL_MS as u32,
        min_hold_ms: 0,
        hold_max_ms: None,
    }))
}

#[test]
fn a_lease_expires_its_ttl_after_the_last_renewal() {
    let (mut node, claim) = Node::with_claim(1_000);
    node.renew(31_000, claim);
    assert_eq!(node.first_expiry(1_000, 90_950, TERM), None);
    assert_eq!(node.first_expiry(91_000, 95_000, TERM), Some(91_000));
}

#[test]
fn a_new_leader_gives_renewals_of_leases_time_to_arrive() {
    let (mut node, _) = Node::with_claim(0);
    assert_eq!(node.first_expiry(0, 59_900, None), None);
    let expired = node.first_expiry(59_950, 65_000, TERM);
    assert_eq!(expired, Some(59_950 + 500));
    // A leader that has served for longer needs no extra time.
    let (mut node, _) = Node::with_claim(0);
    assert_eq!(node.first_expiry(0, 50_000, None), None);
    assert_eq!(node.first_expiry(50_050, 65_000, TERM), Some(60_000));
}

#[test]
fn a_restart_continues_leases_with_their_remaining_time() {
    let (mut node, claim) = Node::with_claim(0);
    node.renew(10_000, claim);
    node.timers = LeaseTimers::default();
    node.timers.reload(at(40_000), &node.table, &node.applied);
    assert_eq!(node.first_expiry(40_000, 69_950, TERM), None);
    assert_eq!(node.first_expiry(70_000, 75_000, TERM), Some(70_000));
}

#[test]
fn after_a_reboot_the_logged_clock_counts() {
    let (mut node, _) = Node::with_claim(0);
    for _ in 0..2 {
        let since = node.table.counters().clock_revision;
        let ms = 30_000;
        node.apply(0, &Command::AdvanceClock { since, ms });
    }
    // Nobody knows when the lease was renewed, and the log proves no complete minute since then.
    let unknown = RevisionAges::default();
    node.timers.reload(at(100), &node.table, &unknown);
    assert_eq!(node.first_expiry(100, 65_000, TERM), Some(60_100));
    let since = node.table.counters().clock_revision;
    let ms = 45_000;
    node.apply(0, &Command::AdvanceClock { since, ms });
    node.timers.reload(at(100), &node.table, &unknown);
    assert_eq!(node.first_expiry(100, 65_000, TERM), Some(15_100));
}
