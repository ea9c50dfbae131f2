//! Uneventful claims do not push an incident out of the history (rule T15 of `docs/internals/protocol.md`).

use sidelock_table::claim::EndCause;
use sidelock_table::command::{BreakLock, Command, DurableRelease, Operation, Release};
use sidelock_table::id::{ClaimRef, SessionId};
use sidelock_table::state::history_tier::LONG_MS;
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::team::Team;
use sidelock_table::version::NEWEST;

use super::chunks::limit_history;
use super::durable_claims::{id, request};
use super::test_table::*;

const LIMIT: u32 = 100;

fn end(test: &mut TestTable, claim: ClaimRef, cause: EndCause, waited_ms: u64, held_ms: u64) {
    let release = Release {
        claim: claim.seq,
        cause,
        waited_ms,
        held_ms,
        keeps_turn: false,
    };
    test.operate(claim.session, Operation::Release(release));
}

fn hold(
    test: &mut TestTable,
    pod: SessionId,
    lock: &str,
    cause: EndCause,
    waited_ms: u64,
    held_ms: u64,
) {
    let (claim, _) = test.granted(pod, &[(lock, X)], TRY);
    end(test, claim, cause, waited_ms, held_ms);
}

fn records(test: &TestTable, lock: &str) -> usize {
    test.table.lock_history(&name(lock), None, 100).0.len()
}

fn open(version: u32) -> (TestTable, SessionId) {
    let (mut test, pod) = TestTable::of_version(version);
    test.apply(limit_history(LIMIT));
    (test, pod)
}

/// Returns the locks, each with the number of its records that must stay.
fn incidents(test: &mut TestTable, pod: SessionId) -> [(&'static str, usize); 6] {
    hold(test, pod, "orders/waited", EndCause::Released, LONG_MS, 1);
    hold(test, pod, "orders/lost", EndCause::LeaseExpired, 0, 1);

    let (holder, _) = test.granted(pod, &[("orders/blocked", X)], TRY);
    let [impatient, patient] = [(); 2].map(|()| test.queued(pod, &[("orders/blocked", X)], WAIT));
    end(test, impatient, EndCause::Cancelled, LONG_MS, 0);
    end(test, holder, EndCause::Released, 0, LONG_MS);
    end(test, patient, EndCause::Released, 1, 1);

    test.granted(pod, &[("orders/broken", X)], TRY);
    for force in [false, true] {
        let (lock, reason, operator) = (name("orders/broken"), "stuck".into(), "admin".into());
        test.apply(Command::Break(BreakLock {
            lock,
            reason,
            force,
            operator,
        }));
    }

    test.granted(pod, &[("orders/a", X)], owned("one"));
    test.granted(pod, &[("orders/b", X)], owned("two"));
    test.queued(pod, &[("orders/b", X)], owned("one"));
    test.refused(pod, &[("orders/a", X)], owned("two"));
    [
        ("orders/waited", 1),
        ("orders/lost", 1),
        ("orders/blocked", 2),
        ("orders/broken", 2),
        ("orders/a", 1),
        ("orders/b", 0),
    ]
}

#[test]
fn an_incident_outlasts_any_number_of_uneventful_claims() {
    // The second service holds each of its locks for long, and nobody waits.
    for (version, usual_hold_ms) in [(NEWEST, 1), (NEWEST, 2 * LONG_MS), (6, 1)] {
        let (mut test, pod) = open(version);
        let locks = incidents(&mut test, pod);
        for number in 0..5 * LIMIT {
            hold(
                &mut test,
                pod,
                &format!("orders/{number}"),
                EndCause::Released,
                0,
                usual_hold_ms,
            );
        }
        for (lock, kept) in locks {
            assert_eq!(
                records(&test, lock),
                if version == 6 { 0 } else { kept },
                "{lock}"
            );
        }
        assert_eq!(test.table.history_len(), LIMIT as usize);
        assert!(test.table.gapless_history().count() >= LIMIT as usize / 2);
        test.check_whole();
    }
}

#[test]
fn a_flood_of_incidents_leaves_the_newest_records_and_those_of_quiet_classes() {
    let (mut test, pod) = open(NEWEST);
    hold(&mut test, pod, "cron/report", EndCause::Released, 0, 1);
    for number in 0..5 * LIMIT {
        hold(
            &mut test,
            pod,
            &format!("orders/{number}"),
            EndCause::Released,
            LONG_MS,
            1,
        );
    }
    assert_eq!(records(&test, "cron/report"), 2);
    assert!(test.table.gapless_history().count() >= LIMIT as usize / 2);
    test.check_whole();
}

fn hold_many(test: &mut TestTable, pod: SessionId, prefix: &str, waited_ms: u64, held_ms: u64) {
    for number in 0..LIMIT {
        let lock = format!("{prefix}{number:03}");
        hold(test, pod, &lock, EndCause::Released, waited_ms, held_ms);
    }
}

#[test]
fn old_incidents_leave_most_of_the_history_to_new_records() {
    let (mut test, pod) = open(NEWEST);
    hold_many(&mut test, pod, "orders/w", LONG_MS, 1);
    hold_many(&mut test, pod, "orders/h", 0, LONG_MS);
    hold_many(&mut test, pod, "orders/q", 0, 1);
    assert!(test.table.gapless_history().count() >= LIMIT as usize * 69 / 100);
    assert_eq!(
        ["orders/w099", "orders/h099"].map(|it| records(&test, it)),
        [1, 1]
    );
    test.check_whole();
}

#[test]
fn a_class_with_only_long_holds_keeps_its_newest_grant_beside_many_classes() {
    let (mut test, pod) = open(NEWEST);
    hold_many(&mut test, pod, "cron/", 0, LONG_MS);
    let fill = |test: &mut TestTable| {
        for number in 0..2 * LIMIT {
            let lock = format!("class{}/a", number % 12);
            hold(test, pod, &lock, EndCause::Released, 0, 1);
        }
    };
    fill(&mut test);
    test.granted(pod, &[("cron/now", X)], TRY);
    fill(&mut test);
    assert_eq!(records(&test, "cron/now"), 1);
}

#[test]
fn no_grant_outlasts_its_end() {
    let (mut test, pod) = open(NEWEST);
    let locks = Vec::from_iter((0..LIMIT).map(|it| format!("orders/{it}")));
    for lock in &locks {
        test.granted(pod, &[(lock, X)], TRY);
        test.apply(Command::Break(BreakLock {
            lock: name(lock),
            reason: "stuck ".repeat(30).into(),
            force: true,
            operator: "admin".into(),
        }));
    }
    let counts = Vec::from_iter(locks.iter().map(|it| records(&test, it)));
    assert!(counts.is_sorted() && counts[0] == 0, "{counts:?}");
    for lock in &locks {
        let newest = test.table.lock_history(&name(lock), None, 1).0.pop();
        assert!(newest.is_none_or(|it| matches!(it.record.event, HistoryEvent::Ended { .. })));
    }
}

#[test]
fn a_durable_claim_is_rated_by_the_times_of_its_records() {
    let (mut test, pod) = open(NEWEST);
    let mut unix_ms = 1_000_000;
    let mut apply_after = |ms: u64, command: Command| {
        unix_ms += ms;
        test.table.apply_at(unix_ms, unix_ms, &command);
    };
    let cases = [
        ("orders/short", LONG_MS - 1, LONG_MS - 1),
        ("orders/held", 0, LONG_MS),
        ("orders/waited", LONG_MS, 0),
    ];
    for (lock, waited_ms, held_ms) in cases {
        let [first, second] = [1, 2].map(|it| format!("0123456789abcdef-{waited_ms}-{it}"));
        for id in [&first, &second] {
            apply_after(0, Command::Take(Box::new(request(pod, id, lock, 1))));
        }
        apply_after(waited_ms, release_of(&first));
        apply_after(held_ms, release_of(&second));
    }
    for number in 0..5 * LIMIT {
        hold(
            &mut test,
            pod,
            &format!("orders/{number}"),
            EndCause::Released,
            0,
            1,
        );
    }
    // The long wait has a long hold before it.
    assert_eq!(cases.map(|it| records(&test, it.0)), [0, 1, 2]);
}

fn release_of(claim_id: &str) -> Command {
    Command::ReleaseDurable(DurableRelease {
        team: Team::default(),
        id: id(claim_id),
        attempt: None,
        cause: EndCause::Released,
        is_unused: false,
        checked_claim: None,
    })
}
