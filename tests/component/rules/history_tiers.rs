//! Uneventful claims do not push an incident out of the history (rule T15 of `docs/internals/protocol.md`).

use sidelock_table::claim::EndCause;
use sidelock_table::command::{BreakLock, Command, Operation, Release};
use sidelock_table::id::{ClaimRef, SessionId};
use sidelock_table::state::history_tier::LONG_MS;
use sidelock_table::version::NEWEST;

use super::chunks::limit_history;
use super::durable_claims::request;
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

#[test]
fn a_durable_claim_is_kept_by_the_time_of_its_grant_or_if_it_has_waited() {
    let (mut test, pod) = open(NEWEST);
    let mut unix_ms = 1_000_000;
    for (lock, held_ms) in [("orders/short", LONG_MS - 1), ("orders/long", LONG_MS)] {
        let id = format!("0123456789abcdef-{held_ms}");
        let take = Command::Take(Box::new(request(pod, &id, lock, 1)));
        test.table.apply_at(1_000 + unix_ms, unix_ms, &take);
        unix_ms += held_ms;
        let mut copy = TestTable::of_version(NEWEST).0;
        copy.release_durable(&id, None);
        test.table.apply_at(
            1_000 + unix_ms,
            unix_ms,
            copy.log.last().expect("the release"),
        );
    }
    let (holder, _) = test.granted(pod, &[("orders/waited", X)], TRY);
    test.take_durable(request(pod, "0123456789abcdef", "orders/waited", 1));
    test.release(holder, EndCause::Released);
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
    let kept = ["orders/short", "orders/long", "orders/waited"].map(|it| records(&test, it));
    assert_eq!(kept, [0, 1, 2]);
}
