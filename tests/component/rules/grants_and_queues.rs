//! Grants, queues, sessions and history: the protocol rules T1 to T16.

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::id::*;
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::views::locks::{HistoryPage, HistoryQuery};
use sidelock_table::{claim::*, command::*, reply::*};

use crate::test_table::*;

#[test]
fn the_same_log_gives_the_same_table_also_after_reloading_it() {
    let (mut test, s) = TestTable::with_sessions(3);
    test.policy(
        "a",
        Policy {
            lock_delay_ms: 5,
            ..Policy::default()
        },
    );
    let (first, _) = test.granted(s[0], &[("a", X), ("b", S)], TRY);
    test.queued(s[1], &[("a", X)], WAIT);
    test.queued(
        s[2],
        &[("b", X), ("p", permits(1, 2))],
        ClaimOptions {
            priority: 3,
            ..WAIT
        },
    );
    test.release(first, EndCause::LeaseExpired);
    test.apply(Command::EndLockDelay {
        lock: name("a"),
        number: DelayNumber(1),
    });
    test.expire(s[2], 0);
    test.apply(Command::TrimHistory { up_to: Revision(4) });
    let mut replica = Table::default();
    let mut stored = BTreeMap::new();
    for (index, command) in (1..).zip(&test.log) {
        replica.apply(index, command);
        for key in replica.take_changes() {
            match replica.object(&key) {
                Some(object) => stored.insert(key, object),
                None => stored.remove(&key),
            };
        }
        let loaded = Table::load(stored.clone()).expect("stored objects can be loaded");
        assert_eq!(loaded, replica, "take_changes() missed a change at {index}");
        assert_eq!(
            Table::load(replica.objects()),
            Ok(replica.clone()),
            "at {index}"
        );
    }
    assert_eq!(replica, test.table);
}

#[test]
fn readers_are_granted_together_up_to_the_first_waiting_writer() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (writer, _) = test.granted(s[0], &[("a", X)], TRY);
    let r1 = test.queued(s[0], &[("a", S)], WAIT);
    let r2 = test.queued(s[0], &[("a", S)], WAIT);
    test.queued(s[0], &[("a", X)], WAIT);
    test.queued(s[0], &[("a", S)], WAIT);
    assert_eq!(test.release(writer, EndCause::Released), [r1, r2]);
}

#[test]
fn new_readers_do_not_starve_a_waiting_writer() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (reader, _) = test.granted(s[0], &[("a", S)], TRY);
    let writer = test.queued(s[0], &[("a", X)], WAIT);
    test.queued(s[0], &[("a", S)], WAIT);
    assert_eq!(test.release(reader, EndCause::Released), [writer]);
}

#[test]
fn a_different_semaphore_limit_is_refused_and_a_lowered_one_revokes_nothing() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (first, _) = test.granted(s[0], &[("p", permits(3, 4))], TRY);
    assert_eq!(
        test.refused(s[0], &[("p", permits(1, 5))], WAIT),
        Refusal::SemaphoreLimit {
            lock: name("p"),
            limit: 4
        }
    );
    test.policy(
        "p",
        Policy {
            semaphore_limit: Some(2),
            ..Policy::default()
        },
    );
    assert!(test.table.claim(first).is_some());
    test.queued(s[0], &[("p", permits(1, 2))], WAIT);
}

#[test]
fn exclusive_shared_and_semaphore_holders_never_mix() {
    let (mut test, s) = TestTable::with_sessions(1);
    test.granted(s[0], &[("a", S)], TRY);
    assert!(matches!(
        test.refused(s[0], &[("a", permits(1, 9))], TRY),
        Refusal::Held { .. }
    ));
    test.granted(s[0], &[("p", permits(1, 9))], TRY);
    assert!(matches!(
        test.refused(s[0], &[("p", S)], TRY),
        Refusal::Held { .. }
    ));
}

#[test]
fn a_claim_over_several_locks_gets_all_or_none_in_one_log_entry() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (held, _) = test.granted(s[0], &[("b", X)], TRY);
    let both = test.queued(s[0], &[("a", X), ("b", X)], WAIT);
    let a = test
        .table
        .lock(&name("a"))
        .expect("a lock with a waiter exists");
    assert!(
        a.holders.is_empty(),
        "a waiting claim holds none of its locks"
    );
    assert_eq!(test.release(held, EndCause::Released), [both]);
    let holds = |lock| {
        test.table
            .lock(&name(lock))
            .is_some_and(|lock| lock.holders.contains(&both))
    };
    assert!(holds("a") && holds("b"));
}

#[test]
fn a_claim_over_several_locks_keeps_its_place_in_every_queue() {
    let (mut test, s) = TestTable::with_sessions(1);
    test.granted(s[0], &[("b", X)], TRY);
    let both = test.queued(s[0], &[("a", X), ("b", X)], WAIT);
    let behind = test.queued(s[0], &[("a", X)], WAIT);
    assert_eq!(test.release(both, EndCause::Cancelled), [behind]);
}

#[test]
fn a_waiter_that_was_passed_64_times_by_priority_goes_next() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (mut holder, _) = test.granted(s[0], &[("a", X)], TRY);
    let overtaken = test.queued(s[0], &[("a", X)], WAIT);
    let urgent = ClaimOptions {
        priority: 9,
        ..WAIT
    };
    for turn in 1..=64 {
        let next = test.queued(s[0], &[("a", X)], urgent);
        assert_eq!(
            test.release(holder, EndCause::Released),
            [next],
            "turn {turn}"
        );
        holder = next;
    }
    test.queued(s[0], &[("a", X)], urgent);
    assert_eq!(test.release(holder, EndCause::Released), [overtaken]);
}

#[test]
fn a_release_and_the_next_grant_are_one_log_entry() {
    let (mut test, s) = TestTable::with_sessions(2);
    let (first, _) = test.granted(s[0], &[("a", X)], TRY);
    let next = test.queued(s[1], &[("a", X)], WAIT);
    assert_eq!(test.release(first, EndCause::Released), [next]);
    let (record, granted) = test.table.history().next().expect("history");
    assert!(matches!(granted.event, HistoryEvent::Granted { .. }));
    assert_eq!(
        granted.log_index,
        test.log.len() as u64,
        "the grant is in the entry of the release"
    );
    assert_eq!(record, test.table.counters().revision);
}

#[test]
fn cancelled_claims_leave_the_queue() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (first, _) = test.granted(s[0], &[("a", X)], TRY);
    let gone = test.queued(s[0], &[("a", X)], WAIT);
    let next = test.queued(s[0], &[("a", X)], WAIT);
    assert_eq!(test.release(gone, EndCause::Cancelled), []);
    assert_eq!(test.release(first, EndCause::Released), [next]);
}

#[test]
fn a_claim_of_an_ended_session_is_never_granted() {
    let (mut test, s) = TestTable::with_sessions(3);
    let (first, _) = test.granted(s[0], &[("a", X)], TRY);
    test.queued(s[1], &[("a", X)], WAIT);
    let alive = test.queued(s[2], &[("a", X)], WAIT);
    assert!(test.expire(s[1], 0).0);
    assert_eq!(test.release(first, EndCause::Released), [alive]);
}

#[test]
fn an_ending_session_is_not_granted_the_locks_that_it_frees() {
    let (mut test, s) = TestTable::with_sessions(2);
    test.granted(s[0], &[("a", X)], TRY);
    test.queued(s[0], &[("a", X)], WAIT);
    let alive = test.queued(s[1], &[("a", X)], WAIT);
    assert_eq!(grants(&test.expire(s[0], 0).1), [alive]);
}

#[test]
fn operations_apply_once_and_in_order() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (first, tokens) = test.granted(s[0], &[("a", X)], TRY);
    test.release(first, EndCause::Released);
    let before = test.table.clone();
    let again = operate(s[0], 1, acquire(1, &[("a", X)], TRY));
    match test.apply(Command::Operate(again)) {
        (Reply::Operated(SequencedReply::Applied(OperationReply::Granted(grant))), effects) => {
            assert_eq!(
                (numbers(&grant), effects),
                (tokens, Vec::new()),
                "the same reply, and no effects"
            );
        }
        other => panic!("no kept reply: {other:?}"),
    }
    let ahead = operate(s[0], 4, Operation::CloseSession);
    let expected = Seq(3);
    let gap = Reply::Operated(SequencedReply::Gap { expected });
    assert_eq!(test.apply(Command::Operate(ahead)), (gap, Vec::new()));
    assert_eq!(test.table, before);
}

#[test]
fn a_repeated_operation_has_no_effect_even_after_its_reply_was_dropped() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (first, _) = test.granted(s[0], &[("a", X)], TRY);
    test.release(first, EndCause::Released);
    let mut next = operate(s[0], 3, acquire(3, &[("b", X)], TRY));
    next.acked = Seq(2);
    test.apply(Command::Operate(next));
    let again = operate(s[0], 1, acquire(1, &[("a", X)], TRY));
    let forgotten = Reply::Operated(SequencedReply::Forgotten);
    assert_eq!(test.apply(Command::Operate(again)), (forgotten, Vec::new()));
}

#[test]
fn a_release_ends_only_the_wait_that_it_names() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (first, _) = test.granted(s[0], &[("a", X)], TRY);
    test.release(first, EndCause::Released);
    let (second, _) = test.granted(s[0], &[("a", X)], TRY);
    test.release(first, EndCause::Released);
    assert!(
        test.table.claim(second).is_some(),
        "a repeated release does not end a later claim"
    );
}

#[test]
fn the_lock_delay_applies_after_a_death_but_not_after_a_release() {
    let (mut test, s) = TestTable::with_sessions(1);
    test.policy(
        "",
        Policy {
            lock_delay_ms: 700,
            ..Policy::default()
        },
    );
    let (first, _) = test.granted(s[0], &[("a", X)], TRY);
    test.release(first, EndCause::Released);
    let (second, _) = test.granted(s[0], &[("a", X)], TRY);
    let waiter = test.queued(s[0], &[("a", X)], WAIT);
    assert_eq!(test.release(second, EndCause::LeaseExpired), []);
    let closed = Refusal::LockDelay {
        lock: name("a"),
        delay_ms: 700,
    };
    assert_eq!(test.refused(s[0], &[("a", X)], TRY), closed);
    let delay = DelayNumber(2);
    let stale = test.apply(Command::EndLockDelay {
        lock: name("a"),
        number: delay,
    });
    assert_eq!(
        stale,
        (Reply::LockDelayEnded(false), Vec::new()),
        "this delay is not in force"
    );
    let delay = DelayNumber(1);
    let (_, effects) = test.apply(Command::EndLockDelay {
        lock: name("a"),
        number: delay,
    });
    assert_eq!(
        grants(&effects),
        [waiter],
        "the waiter is granted in the same entry"
    );
}

#[test]
fn the_policy_with_the_longest_prefix_applies() {
    let (mut test, s) = TestTable::with_sessions(1);
    for (prefix, waiters) in [
        ("", 9),
        ("job", 8),
        ("job/", 1),
        ("job/aa", 7),
        ("job/a/b/c", 6),
    ] {
        test.policy(
            prefix,
            Policy {
                waiters_max: Some(waiters),
                ..Policy::default()
            },
        );
    }
    test.granted(s[0], &[("job/ab", X)], TRY);
    test.queued(s[0], &[("job/ab", X)], WAIT);
    assert_eq!(
        test.refused(s[0], &[("job/ab", X)], WAIT),
        Refusal::QueueFull {
            lock: name("job/ab"),
            waiters_max: 1,
            policy_prefix: "job/".into()
        }
    );
}

#[test]
fn history_has_one_record_for_each_change_and_is_limited_by_count_and_age() {
    let (mut test, s) = TestTable::with_sessions(1);
    for _ in 0..6_000 {
        // Applies the commands directly: checking every invariant 12,000 times would take too long.
        for release in [false, true] {
            let seq = test.seqs.entry(s[0]).or_insert(0);
            *seq += 1;
            let operation = if release {
                let claim = Seq(*seq - 1);
                let cause = EndCause::Released;
                Operation::Release(Release {
                    claim,
                    cause,
                    waited_ms: 3,
                    held_ms: 4,
                    keeps_turn: false,
                })
            } else {
                acquire(*seq, &[("a", X)], TRY)
            };
            let mut operate = operate(s[0], *seq, operation);
            operate.acked = Seq(*seq - 1);
            test.table.apply(*seq, &Command::Operate(operate));
        }
    }
    assert_eq!(test.table.history().count(), 10_000);
    let (newest, record) = test.table.history().next().expect("history");
    let ended = |event: &HistoryEvent| {
        matches!(
            event,
            HistoryEvent::Ended {
                waited_ms: Some(3),
                held_ms: Some(4),
                ..
            }
        )
    };
    assert!(ended(&record.event));
    let up_to = Revision(newest.0 - 5);
    for _ in 0..5 {
        test.apply(Command::TrimHistory { up_to }); // each command drops a part
    }
    assert_eq!(test.table.history().count(), 5);
}

#[test]
fn history_shrinks_to_a_smaller_limit_in_steps_and_keeps_the_newest() {
    let (mut test, s) = TestTable::with_sessions(1);
    for _ in 0..30 {
        let (claim, _) = test.granted(s[0], &[("a", X)], TRY);
        test.release(claim, EndCause::Released);
    }
    let limit = |records, up_to| Command::LimitHistory {
        records,
        up_to: Revision(up_to),
    };
    let kept = |test: &TestTable| test.table.history().map(|(at, _)| at.0).collect::<Vec<_>>();
    let all = kept(&test);
    assert_eq!(all.len(), 60);
    test.apply(limit(20, 0));
    assert_eq!(kept(&test), all[..20]);
    test.apply(limit(1_000, all[10]));
    assert_eq!(kept(&test), all[..10], "the rest is too old");
    test.granted(s[0], &[("a", X)], TRY);
    assert_eq!(kept(&test).len(), 11);
    assert_eq!(test.table.counters().history_limit, 1_000);
}

#[test]
fn the_history_of_all_locks_is_read_in_pages_from_the_oldest() {
    let (mut test, s) = TestTable::with_sessions(1);
    for lock in ["shop/1", "bank/1", "shop/2", "bank/2", "shop/3"] {
        test.granted(s[0], &[(lock, X)], TRY);
    }
    let mut query = HistoryQuery {
        shared_prefixes: Vec::new(),
        prefix: "shop/".to_owned(),
        after: Revision(0),
        limit: 2,
        source: Default::default(),
    };
    let names = |page: &HistoryPage| {
        let records = page.records.iter().flat_map(|it| it.record.locks.iter());
        records
            .map(|lock| lock.name.to_string())
            .collect::<Vec<_>>()
    };
    let first = test.table.history_after(&query);
    assert_eq!(names(&first), ["shop/1", "shop/2"]);
    query.after = first.next().expect("there is more");
    let last = test.table.history_after(&query);
    assert_eq!(names(&last), ["shop/3"]);
    assert_eq!(
        (last.next(), last.up_to),
        (None, test.table.counters().revision)
    );
    query.after = last.up_to;
    assert_eq!(names(&test.table.history_after(&query)), [""; 0]);
}
