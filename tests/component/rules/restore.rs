//! A table that is restored from a backup becomes the first table of a new cluster.

use sidelock_table::apply::restore::RestorePoint;
use sidelock_table::claim::*;
use sidelock_table::command::*;
use sidelock_table::durable::view::DurableStage;
use sidelock_table::id::*;
use sidelock_table::invariants::checker;
use sidelock_table::reply::*;
use sidelock_table::state::lock_table::{HistoryEvent, HistoryRecord};
use sidelock_table::team::TeamClaimId;

use super::delegations::delegate;
use super::durable_claims::{ID, found, id, request};
use super::test_table::*;

const FLOOR: u64 = 1 << 41;

impl TestTable {
    pub fn restore(&mut self, quarantine_ms: u32) {
        self.table.restore(&RestorePoint {
            predecessor: "old".into(),
            floor: FLOOR,
            clock_lead: 0,
            quarantine_ms,
        });
        self.seqs.clear();
        checker::check(&self.table).expect("a restored table keeps every invariant");
        let loaded = sidelock_table::Table::load(self.table.objects()).expect("valid objects");
        assert_eq!(loaded, self.table);
    }
}

#[test]
fn a_restore_ends_all_sessions_and_their_claims() {
    let (mut test, sessions) = TestTable::with_sessions(3);
    let (holder, _) = test.granted(sessions[0], &[("a", X), ("b", S)], TRY);
    test.queued(sessions[1], &[("a", X)], WAIT);
    test.queued(sessions[2], &[("b", X)], WAIT);
    test.restore(0);
    assert_eq!(test.table.sessions().count(), 0);
    assert!(test.table.claim(holder).is_none());
    let ends = |(_, record): &(_, &HistoryRecord)| record.claim == holder;
    let end = test.table.history().find(ends);
    let end = end.map(|(_, record)| &record.event);
    assert!(
        matches!(end, Some(HistoryEvent::Ended { cause, .. }) if *cause == EndCause::ClusterRestored),
        "{end:?}"
    );
    let granted = test.table.history().filter(|(revision, record)| {
        revision.0 > FLOOR && matches!(record.event, HistoryEvent::Granted { .. })
    });
    assert_eq!(
        granted.count(),
        0,
        "the end of one session grants nothing to another"
    );
    let reply = test.apply(Command::Renew(vec![Renewal {
        session: sessions[0],
        generation: Generation(1),
        number: RenewalNumber(1),
        acked: RenewalNumber(0),
        requests_rest: false,
    }]));
    assert_eq!(reply.0, Reply::Renewed(vec![RenewalReply::UnknownSession]));
    assert_eq!(test.table.origin().predecessors, ["old".into()]);
}

#[test]
fn a_restore_ends_claims_that_depend_on_a_delegation() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    delegate(&mut test, sessions[0], "a", X);
    let (reply, _) = test.operate(sessions[1], acquire(1, &[("a", X)], TRY));
    assert!(matches!(reply, OperationReply::Queued { .. }), "{reply:?}");
    test.restore(10_000);
    assert_eq!(test.table.sizes().claims, 0);
}

#[test]
fn tokens_after_a_restore_are_greater_than_all_before() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let (claim, before) = test.granted(sessions[0], &[("a", X)], TRY);
    test.release(claim, EndCause::Released);
    assert_eq!(test.verify("a", before[0]), (true, false));
    test.restore(0);
    // The old cluster may have granted the lock again after the backup.
    assert_eq!(test.verify("a", before[0]), (false, false));
    let session = test.open(7);
    let (_, after) = test.granted(session, &[("a", X)], TRY);
    assert!(after[0] > FLOOR, "{after:?}");
    assert_eq!(test.verify("a", before[0]), (false, false));
    // A second restore of the same backup has another floor, and one of this cluster a greater one.
    assert!(test.table.counters().revision > Revision(FLOOR));
}

#[test]
fn the_token_of_a_lock_in_its_lock_delay_is_not_current_after_a_restore() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    test.policy(
        "",
        Policy {
            lock_delay_ms: 700,
            ..Policy::default()
        },
    );
    let (dead, of_dead) = test.granted(sessions[0], &[("a", X)], TRY);
    test.release(dead, EndCause::LeaseExpired);
    let (_, of_holder) = test.granted(sessions[0], &[("b", X)], TRY);
    test.restore(0);
    assert_eq!(test.table.lock_view(&name("a")).lock_delay_ms, Some(700));
    assert_eq!(test.verify("a", of_dead[0]), (false, false));
    assert_eq!(test.verify("b", of_holder[0]), (false, false));
}

#[test]
fn nothing_is_granted_during_the_quarantine() {
    let mut test = TestTable::default();
    test.restore(10_000);
    let session = test.open(7);
    let refusal = test.refused(session, &[("a", X)], WAIT);
    assert!(matches!(refusal, Refusal::Closed { .. }), "{refusal:?}");
    let (prefix, since) = {
        let mut closures = test.table.closures();
        let (prefix, closure) = closures.next().expect("a closure");
        assert_eq!(closure.grace_ms, 10_000);
        (prefix.clone(), closure.since)
    };
    test.apply(Command::EndClosureGrace {
        prefix: prefix.clone(),
        since: Revision(since.0 + 1),
    });
    assert_eq!(test.table.closures().count(), 1, "that was another closure");
    test.apply(Command::EndClosureGrace { prefix, since });
    test.granted(session, &[("a", X)], TRY);
}

#[test]
fn a_durable_claim_survives_a_restore_with_a_new_token() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let waiting = found(test.take_durable(request(sessions[1], "waits-for-a", "a", 2)));
    assert!(matches!(waiting.stage, DurableStage::Waiting { .. }));
    let old = token_of(&test);
    test.restore(0);
    let (number, is_restored) = restored_state(&test);
    assert!(is_restored);
    assert!(test.is_held("a"));
    assert_eq!(test.verify("a", old), (false, false));
    let renewed = test.renew_durable(ID, 60_000).expect("it is renewable");
    assert!(renewed.number > number);
    assert!(!restored_state(&test).1);
    let new = token_of(&test);
    assert!(new > FLOOR);
    assert_eq!(test.verify("a", new), (true, true));
    // Its sidecar had not confirmed the wait, so it ended with the session.
    assert!(
        test.table
            .durable_claim(&TeamClaimId::without_team(&id("waits-for-a")))
            .is_none()
    );
}

fn token_of(test: &TestTable) -> u64 {
    match test.durable(ID).stage {
        DurableStage::Holding { tokens, .. } => tokens[0].get(),
        other => panic!("the claim does not hold: {other:?}"),
    }
}

fn restored_state(test: &TestTable) -> (RenewalNumber, bool) {
    let view = test.durable(ID);
    let is_restored = matches!(
        view.stage,
        DurableStage::Holding {
            is_restored: true,
            ..
        }
    );
    (view.number, is_restored)
}
