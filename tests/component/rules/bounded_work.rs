//! No command does much work, even with the largest queues that the API allows. Work is counted in steps, not in
//! time.

use sidelock_table::Table;
use sidelock_table::collections::work_budget::COMMAND_STEPS_MAX;
use sidelock_table::id::*;
use sidelock_table::{claim::*, command::*, effect::*, reply::*};

use crate::large_table::*;
use crate::largest_commands::{CLAIMS, LARGEST_COMMANDS};
use crate::test_table::{S, X, permits};

/// A command checks its budget between two claims, and the last claim may free as much work again.
const STEPS_MAX: usize = 2 * COMMAND_STEPS_MAX;

#[test]
#[ignore = "slow: builds 31 tables of the largest size"]
fn every_command_takes_few_steps_at_its_largest_size() {
    for (name, prepare) in LARGEST_COMMANDS {
        let largest = prepare();
        let (free_locks, mut table) = (largest.table.sizes().free_locks, largest.table);
        let effects = table.apply(u64::MAX, &largest.command).1.len();
        let steps = table.last_command_steps();
        // Effects and changed objects show work that the command does not count.
        let changes = table.take_changes().len();
        let work = format!("{name}: {steps} steps, {effects} effects, {changes} changes");
        assert!(steps.max(effects) <= STEPS_MAX, "{work}");
        // A step can change a claim and add a history record.
        assert!(changes <= 2 * STEPS_MAX, "{work}");
        // Giving a slot away counts no steps: it removes a fixed number of free locks.
        let done = if name == "fleet_give_away" {
            free_locks - table.sizes().free_locks
        } else {
            steps
        };
        assert!(done > 64, "less work than expected in {work}");
    }
}

#[test]
fn a_review_in_parts_reaches_every_holder_and_delegation() {
    const NAMES: [&str; 3] = [
        "set_closure_of_readers",
        "set_policy_of_delegations",
        "fleet_close",
    ];
    let chosen = LARGEST_COMMANDS.iter().filter(|it| NAMES.contains(&it.0));
    let notified = chosen.map(|(_, prepare)| {
        let largest = prepare();
        let mut test = LargeTable::default();
        test.table = largest.table;
        let mut effects = test.apply(&largest.command).1;
        assert!(test.table.has_deferred_queues());
        effects.extend(test.serve_deferred_queues());
        test.assert_steps_below(STEPS_MAX);
        let is_notice =
            |it: &&Effect| matches!(it, Effect::Recalled { .. } | Effect::LeaveRequested { .. });
        effects.iter().filter(is_notice).count()
    });
    // A slot that closes asks 64 holders of each lock.
    assert_eq!(notified.collect::<Vec<_>>(), [CLAIMS, CLAIMS, 64_000]);
}

#[test]
fn a_change_of_one_claim_takes_few_steps() {
    let (mut test, s) = LargeTable::with_sessions(1);
    let many = locks("many", LOCKS, X);
    let holder = test.granted(s[0], waits(&many));
    for _ in 0..WAITERS - 1 {
        test.queued(s[0], waits(&many));
    }
    let last = test.queued(s[0], waits(&many));
    let delegation = test.delegate(s[0], waits(&locks("delegated", 1, X))).0.seq;
    let info = ClaimInfo {
        priority: 9,
        ..ClaimInfo::new(ClaimId::parse("other").expect("a claim id"))
    };
    let operations = [
        Operation::SetValue {
            claim: holder.seq,
            value: "here".into(),
        },
        Operation::ReassignWaiter {
            claim: last.seq,
            info,
        },
        Operation::RefillTokens {
            delegation,
            block_size: 1 << 16,
        },
        Operation::Denied(many[0].name.clone()),
    ];
    for operation in operations {
        let text = format!("{operation:?}");
        test.operate(s[0], operation);
        let steps = test.table.last_command_steps();
        assert!(steps <= 16 * LOCKS, "{steps} steps for {text}");
    }
}

#[test]
fn a_deadlock_is_found_at_once_behind_ten_thousand_waiting_claims() {
    let (mut test, s) = LargeTable::with_sessions(2);
    let many = locks("many", LOCKS, X);
    test.granted(s[0], waits(&many));
    for _ in 0..WAITERS - 100 {
        test.queued(s[0], waits(&many));
    }
    let own = locks("own", 1, X);
    test.granted(s[0], waits(&own).of("o"));
    test.queued(s[0], waits(&own));
    test.queued(s[0], waits(&many).of("o"));
    for _ in 0..50 {
        // The claim would wait for the previous claim of the same owner.
        let reply = test.take(s[0], waits(&many).of("o")).1;
        assert!(matches!(
            reply,
            OperationReply::Refused(Refusal::Deadlock(_))
        ));
        let fresh = test.granted(s[1], waits(&locks("fresh", 1, X)));
        test.release(fresh);
    }
    assert_eq!(test.table.abandoned_searches(), 0);
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn a_deadlock_with_one_of_thousands_of_readers_is_found_at_once() {
    let (mut test, s) = LargeTable::with_sessions(2);
    let (read, own) = (locks("read", 1, S), locks("own", 1, X));
    for _ in 0..5_000 {
        test.granted(s[0], waits(&read));
    }
    test.granted(s[1], waits(&read).of("reader"));
    test.granted(s[1], waits(&own).of("writer"));
    test.queued(s[1], waits(&own).of("reader"));
    let write = waits(&locks("read", 1, X)).of("writer");
    let reply = test.take(s[1], write).1;
    assert!(matches!(
        reply,
        OperationReply::Refused(Refusal::Deadlock(_))
    ));
    assert_eq!(test.table.abandoned_searches(), 0);
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn a_deadlock_among_thousands_of_claims_is_found_by_the_background_search() {
    const OWNERS: usize = 3_000;
    let (mut test, s) = LargeTable::with_sessions(1);
    let ring = locks("ring", OWNERS, X);
    let owner = |at: usize| format!("o{at}");
    for at in 0..OWNERS {
        test.granted(s[0], waits(&ring[at..=at]).of(&owner(at)));
    }
    for at in 0..OWNERS - 1 {
        test.queued(s[0], waits(&ring[at + 1..at + 2]).of(&owner(at)));
    }
    assert_eq!(test.table.abandoned_searches(), 0, "there is no cycle yet");
    let last = test.queued(s[0], waits(&ring[..1]).of(&owner(OWNERS - 1)));
    assert!(test.table.abandoned_searches() > 0);
    test.assert_steps_below(STEPS_MAX);
    let effects = test.search_deadlocks();
    let ended = effects.iter().find_map(|effect| match effect {
        Effect::ClaimEnded { claim, cause, .. } => Some((*claim, *cause)),
        _ => None,
    });
    assert_eq!(
        ended,
        Some((last, EndCause::Deadlock)),
        "the youngest claim is the victim"
    );
    assert_eq!(test.table.sizes().waiting, OWNERS - 1);
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn a_search_finds_no_deadlock_where_there_is_none() {
    let (mut test, s) = LargeTable::with_sessions(1);
    let many = locks("many", 8, S);
    let gate = locks("gate", 1, X);
    test.granted(s[0], waits(&gate));
    let both: Vec<LockRequest> = many.iter().chain(&gate).cloned().collect();
    for at in 0..1_000 {
        let own = locks(&format!("own{at}"), 1, X);
        test.granted(s[0], waits(&own).of(&format!("o{at}")));
        test.queued(s[0], waits(&own));
        test.queued(s[0], waits(&both).of(&format!("o{at}")));
    }
    assert!(test.search_deadlocks().is_empty());
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn ten_thousand_readers_that_lack_one_lock_are_checked_in_parts() {
    let (mut test, s) = LargeTable::with_sessions(2);
    let mut many = locks("many", LOCKS - 1, S);
    let last = locks("zz", 1, S);
    let writer = |requests: &[LockRequest]| {
        let mut request = waits(requests);
        request
            .locks
            .iter_mut()
            .for_each(|request| request.mode = X);
        request
    };
    let of_many = test.granted(s[0], writer(&many));
    let of_last = test.granted(s[0], writer(&last));
    many.extend(last);
    for _ in 0..WAITERS {
        test.queued(s[1], waits(&many));
    }
    let first = test.release(of_many);
    assert!(
        test.table.has_deferred_queues(),
        "one command does a part of the work"
    );
    // A node that restarts now continues at the same position.
    let mut restarted = Table::load(test.table.objects()).expect("stored objects can be loaded");
    assert!(restarted == test.table);
    let again = restarted.apply(1_000_000, &Command::ServeQueues);
    let mut beside = test.clone();
    beside.table.apply(1_000_000, &Command::ServeQueues);
    assert!(again.1.is_empty() && restarted == beside.table);
    assert_eq!(grants(&first) + grants(&test.serve_deferred_queues()), 0);
    let first = test.release(of_last);
    assert_eq!(
        grants(&first) + grants(&test.serve_deferred_queues()),
        WAITERS
    );
    assert_eq!(test.table.sizes().waiting, 0);
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn an_expired_session_leaves_long_queues_in_parts() {
    let (mut test, s) = LargeTable::with_sessions(2);
    let many = locks("many", LOCKS, X);
    test.granted(s[0], waits(&many));
    for _ in 0..WAITERS - 1 {
        test.queued(s[0], waits(&many));
    }
    let waiting_claim = test.queued(s[1], waits(&many));
    let expire = Command::Expire {
        session: s[0],
        renewal: RenewalNumber(0),
    };
    let mut granted = Vec::new();
    while let (Reply::Expired(true), effects) = test.apply(&expire) {
        granted.extend(effects);
        granted.extend(test.serve_deferred_queues());
    }
    let is_heir =
        |effect: &Effect| matches!(effect, Effect::Granted(it) if it.claim == waiting_claim);
    assert_eq!(grants(&granted), 1, "only the claim of the live session");
    assert!(granted.iter().any(is_heir));
    assert_eq!(
        (test.table.sizes().claims, test.table.sizes().sessions),
        (1, 1)
    );
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn ten_thousand_waiters_that_are_passed_are_promoted_in_parts() {
    let (mut test, s) = LargeTable::with_sessions(2);
    let many = locks("many", LOCKS, X);
    let mut holder = test.granted(s[0], waits(&many));
    for lock in &many {
        for _ in 0..100 {
            test.queued(s[1], waits(std::slice::from_ref(lock)));
        }
    }
    for _ in 0..100 {
        test.queued(s[1], waits(&many));
    }
    for _ in 0..70 {
        let priority = 9;
        let urgent = ClaimRequest {
            priority,
            ..waits(&many)
        };
        let next = test.queued(s[0], urgent);
        let effects = test.release(holder);
        let is_next = |effect: &Effect| matches!(effect, Effect::Granted(it) if it.claim == next);
        if !effects.iter().any(is_next) {
            test.assert_steps_below(STEPS_MAX);
            return; // waiters that were overtaken 64 times go first
        }
        holder = next;
    }
    panic!("nobody was promoted");
}

#[test]
fn thousands_of_claims_that_do_not_wait_are_refused_in_parts() {
    const TRIES: usize = 4_200;
    let (mut test, s) = LargeTable::with_sessions(2);
    let lock = locks("delegated", 1, X);
    let (delegated, reply) = test.delegate(s[0], waits(&lock));
    assert!(matches!(reply, OperationReply::Delegated(_)));
    for _ in 0..TRIES {
        let wait = false;
        let request = ClaimRequest {
            wait,
            ..waits(&lock)
        };
        test.queued(s[1], request); // the claim waits for the report whether the lock is in use
    }
    let info = ClaimInfo::new(ClaimId::parse("user").expect("a claim id"));
    let delegation = delegated.seq;
    let mut effects = test
        .operate(s[0], Operation::ReportInUse { delegation, info })
        .1;
    assert!(test.table.has_deferred_queues());
    effects.extend(test.serve_deferred_queues());
    let refused = effects.iter();
    let refused = refused.filter(|effect| matches!(effect, Effect::Refused { .. }));
    assert_eq!(refused.count(), TRIES);
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn thousands_of_delegated_permits_are_recalled_in_parts() {
    const PERMITS: usize = 3_000;
    let (mut test, s) = LargeTable::with_sessions(2);
    let limit = u32::try_from(PERMITS).expect("small");
    for _ in 0..PERMITS {
        let reply = test
            .delegate(s[0], waits(&locks("pool", 1, permits(1, limit))))
            .1;
        assert!(matches!(reply, OperationReply::Delegated(_)));
    }
    let recall_count = |effects: &[Effect]| {
        let recalls = effects.iter();
        recalls
            .filter(|effect| matches!(effect, Effect::Recalled { .. }))
            .count()
    };
    let all = waits(&locks("pool", 1, permits(limit, limit)));
    test.queued(s[1], all);
    assert!(test.table.has_deferred_queues());
    assert!(recall_count(&test.serve_deferred_queues()) >= PERMITS - 256);
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn a_lock_with_thousands_of_readers_is_broken_in_parts() {
    let (mut test, s) = LargeTable::with_sessions(1);
    let many = locks("many", LOCKS, S);
    for _ in 0..2_000 {
        test.granted(s[0], waits(&many));
    }
    let break_lock = Command::Break(BreakLock {
        lock: many[0].name.clone(),
        reason: "stuck".into(),
        force: true,
        operator: "ops".into(),
    });
    while let Reply::Broken(BreakReply::Partial) = test.apply(&break_lock).0 {}
    assert_eq!(test.table.sizes().claims, 0);
    test.assert_steps_below(STEPS_MAX);
}

#[test]
fn the_lock_order_of_many_classes_is_recorded_in_parts() {
    let (mut test, s) = LargeTable::with_sessions(1);
    let classes = |turn: usize| -> Vec<LockRequest> {
        let one = |at| locks(&format!("class-{turn}-{at}"), 1, X).remove(0);
        (0..LOCKS).map(one).collect()
    };
    for turn in 0..64 {
        let held = test.granted(s[0], waits(&classes(turn)).of("o"));
        let taken = test.granted(s[0], waits(&classes(turn + 1)).of("o"));
        test.release(taken);
        test.release(held);
    }
    test.assert_steps_below(STEPS_MAX);
}
