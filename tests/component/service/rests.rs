//! The table and the timers keep a session without claims while its sidecar is attached (rule L10 of `docs/internals/protocol.md`).

use std::time::Duration;

use sidelock::platform::clock::Instant;
use sidelock::table::Table;
use sidelock::table::command::{Command, OpenSession, Renewal, SequencedOperation};
use sidelock::table::id::{Generation, RenewalNumber, SessionId, SessionKey};
use sidelock::table::reply::{RenewalReply, Reply};
use sidelock::table::version::{Feature, NEWEST};
use sidelock::timers::expiry_timers::ExpiryTimers;
use sidelock::wire::v1;

use crate::client::acquire_operation;

const TTL_MS: u64 = 10_000;
/// The jitter and one tick.
const LATE_MS: u64 = TTL_MS / 16 + 50;

/// A leader with one session, on virtual time.
struct Leader {
    table: Table,
    timers: ExpiryTimers,
    session: SessionId,
    index: u64,
    now_ms: u64,
}

impl Leader {
    fn new(table_version: u32) -> Self {
        let mut leader = Self {
            table: Table::default(),
            timers: ExpiryTimers::default(),
            session: SessionId(0),
            index: 0,
            now_ms: 0,
        };
        leader.apply(Command::SetTableVersion(table_version));
        let Reply::SessionOpened { session, .. } =
            leader.apply(Command::OpenSession(OpenSession {
                key: SessionKey(1),
                ttl_ms: TTL_MS as u32,
                identity: "pod".into(),
                generation: Generation(1),
                principal: None,
                name_prefix: "".into(),
            }))
        else {
            panic!("no session");
        };
        leader.session = session;
        leader.timers.record_attach(session);
        leader
    }

    fn resting() -> Self {
        let mut leader = Self::new(NEWEST);
        assert!(leader.request_rest());
        assert_eq!(leader.expiry_within(Some(1), 60 * TTL_MS), None);
        leader
    }

    fn now(&self) -> Instant {
        Instant::from_boot(Duration::from_millis(self.now_ms))
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        let (reply, effects) = self.table.apply(self.index, &command);
        self.timers.apply_effects(self.now(), &self.table, &effects);
        reply
    }

    fn request_rest(&mut self) -> bool {
        let reply = self.apply(Command::Renew(vec![Renewal {
            session: self.session,
            generation: Generation(1),
            number: RenewalNumber(self.index),
            acked: RenewalNumber(0),
            requests_rest: true,
        }]));
        matches!(reply, Reply::Renewed(it) if matches!(it[0], RenewalReply::Resting { .. }))
    }

    fn acquire(&mut self) {
        let operation = SequencedOperation::try_from(v1::Operation {
            session: self.session.0,
            generation: 1,
            seq: 1,
            operation: Some(acquire_operation(1, "a", false)),
            ..v1::Operation::default()
        });
        self.apply(Command::Operate(operation.expect("valid")));
        assert_eq!(self.table.claims_of(self.session).count(), 1);
    }

    /// Ticks, and returns after how many milliseconds the timers end the session.
    fn expiry_within(&mut self, term: Option<u64>, limit_ms: u64) -> Option<u64> {
        (50..=limit_ms).step_by(50).find(|_| {
            self.now_ms += 50;
            let due = self.timers.tick(self.now(), term);
            due.iter().any(|it| matches!(it, Command::Expire { .. }))
        })
    }
}

#[test]
fn a_resting_session_expires_two_to_three_leases_after_its_stream_has_ended() {
    let mut leader = Leader::resting();
    // A newer stream attaches before the older one has ended.
    leader.timers.record_attach(leader.session);
    leader.timers.record_detach(leader.session);
    assert_eq!(leader.expiry_within(Some(1), 10 * TTL_MS), None);
    leader.timers.record_detach(leader.session);
    let after = leader.expiry_within(Some(1), 3 * TTL_MS + LATE_MS);
    assert!(after >= Some(2 * TTL_MS), "{after:?}");
}

#[test]
fn a_new_leader_gives_a_resting_session_two_leases_to_attach() {
    let mut node = Leader::new(NEWEST);
    assert!(node.request_rest());
    node.timers.record_detach(node.session);
    node.timers.reload(node.now(), &node.table);
    assert_eq!(node.expiry_within(None, 60 * TTL_MS), None);
    let after = node.expiry_within(Some(2), 2 * TTL_MS + LATE_MS);
    assert!(after >= Some(2 * TTL_MS), "{after:?}");
}

#[test]
fn a_claim_ends_the_rest_even_if_its_renewal_is_lost() {
    let mut leader = Leader::resting();
    leader.acquire();
    let after = leader.expiry_within(Some(1), TTL_MS + LATE_MS);
    assert!(after >= Some(TTL_MS), "{after:?}");
}

#[test]
fn a_session_with_a_claim_cannot_rest() {
    let mut leader = Leader::new(NEWEST);
    leader.acquire();
    assert!(!leader.request_rest());
    assert!(leader.expiry_within(Some(1), TTL_MS + LATE_MS).is_some());
}

#[test]
fn no_session_rests_in_an_earlier_table_version() {
    let mut leader = Leader::new(Feature::RestingSessions.since() - 1);
    assert!(!leader.request_rest());
    assert!(leader.expiry_within(Some(1), TTL_MS + LATE_MS).is_some());
}
