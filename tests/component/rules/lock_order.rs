//! The order of lock classes, inversions, and the deadlocks that history keeps.

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::deadlock::lock_order::ORDER_EDGES_MAX;
use sidelock_table::id::*;
use sidelock_table::lock_class::LockOrderInversion;
use sidelock_table::state::lock_table::{HistoryEvent, StoredKey, StoredObject};
use sidelock_table::version::NEWEST;
use sidelock_table::views::diagnostics::CLAIMS_COUNTED_MAX;
use sidelock_table::views::diagnostics::DeadlockRange;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_table::{command::*, effect::*, reply::*};

use crate::delegations::{claim_info, delegate, return_delegation, tokens};
use crate::test_table::*;

fn edges(test: &TestTable) -> Vec<(String, String, u64)> {
    let edges = test.table.lock_order_edges();
    edges
        .map(|(before, after, edge)| (before.to_string(), after.to_string(), edge.count))
        .collect()
}

fn edge(before: &str, after: &str, count: u64) -> (String, String, u64) {
    (before.to_owned(), after.to_owned(), count)
}

fn inversions(effects: &[Effect]) -> Vec<&LockOrderInversion> {
    let inverted = effects.iter().filter_map(|effect| match effect {
        Effect::OrderInverted(inversion) => Some(inversion),
        _ => None,
    });
    inverted.collect()
}

fn take(test: &mut TestTable, session: SessionId, lock: &str, owner: &'static str) -> Vec<Effect> {
    let seq = test.seqs.get(&session).copied().unwrap_or(0) + 1;
    let (reply, effects) = test.operate(session, acquire(seq, &[(lock, X)], owned(owner)));
    assert!(matches!(reply, OperationReply::Granted(_)), "{reply:?}");
    effects
}

#[test]
fn the_lock_order_records_held_classes_before_taken_classes() {
    let (mut test, s) = TestTable::with_sessions(2);
    take(&mut test, s[0], "orders/1", "anna");
    take(&mut test, s[0], "stock/7", "anna");
    take(&mut test, s[0], "stock/8", "anna"); // `stock` was held too, but a class has no order with itself
    take(&mut test, s[1], "mail/1", "anna"); // an owner with the same name in another session
    take(&mut test, s[0], "mail/2", "bert");
    assert_eq!(edges(&test), [edge("orders", "stock", 2)]);
    test.granted(s[1], &[("x/1", X), ("y/1", X)], WAIT); // both locks are taken at once
    assert_eq!(edges(&test).len(), 1);
}

#[test]
fn an_inversion_is_reported_once_and_before_it_deadlocks() {
    let (mut test, s) = TestTable::with_sessions(1);
    take(&mut test, s[0], "orders/1", "anna");
    assert!(inversions(&take(&mut test, s[0], "stock/7", "anna")).is_empty());
    take(&mut test, s[0], "stock/1", "bert");
    let effects = take(&mut test, s[0], "orders/2", "bert");
    let [inversion] = inversions(&effects)[..] else {
        panic!("no inversion: {effects:?}")
    };
    let classes: Vec<&str> = inversion
        .classes
        .iter()
        .map(|class| class.as_str())
        .collect();
    assert_eq!(classes, ["stock", "orders"]);
    assert_eq!(inversion.sample.held.as_str(), "stock/1");
    assert_eq!(inversion.sample.taken.as_str(), "orders/2");
    assert_eq!(inversion.sample.owner.as_str(), "bert");
    assert!(inversions(&take(&mut test, s[0], "orders/3", "bert")).is_empty());
    let view = test.table.lock_order_view(&NameFilter::all());
    let closing: Vec<_> = view
        .edges
        .iter()
        .filter(|it| !it.2.closed_cycle.is_empty())
        .collect();
    assert_eq!((closing.len(), closing[0].2.count), (1, 2));
}

#[test]
fn classes_begin_after_the_name_prefix_from_table_version_3_on() {
    let open = OpenSession {
        key: SessionKey(1),
        ttl_ms: 10_000,
        identity: "pod-1".into(),
        generation: Generation(1),
        principal: None,
        name_prefix: "shop/".into(),
    };
    let mut test = TestTable::default();
    test.apply(Command::SetTableVersion(2));
    let (Reply::SessionOpened { session, .. }, _) = test.apply(Command::OpenSession(open.clone()))
    else {
        panic!("no session")
    };
    take(&mut test, session, "shop/orders/1", "anna");
    take(&mut test, session, "shop/stock/1", "anna");
    assert_eq!(edges(&test), []);
    assert!(test.table.unchanged_by_open(&open).is_some());

    test.apply(Command::SetTableVersion(3));
    assert!(test.table.unchanged_by_open(&open).is_none());
    test.apply(Command::OpenSession(open));
    take(&mut test, session, "shop/stock/2", "anna");
    assert_eq!(edges(&test), [edge("shop/orders", "shop/stock", 1)]);
    take(&mut test, session, "shop/stock/3", "bert");
    let effects = take(&mut test, session, "shop/orders/2", "bert");
    assert_eq!(inversions(&effects).len(), 1);
}

#[test]
fn a_contradiction_of_a_declared_order_is_reported_at_once() {
    let (mut test, s) = TestTable::with_sessions(1);
    let policy = Policy {
        after: vec!["prod/deploy/".into()],
        ..Policy::default()
    };
    test.policy("prod/migrations/", policy);
    take(&mut test, s[0], "prod/deploy/1", "anna");
    assert!(inversions(&take(&mut test, s[0], "prod/migrations/1", "anna")).is_empty());
    take(&mut test, s[0], "prod/migrations/2", "bert");
    let effects = take(&mut test, s[0], "prod/deploy/2", "bert");
    assert_eq!(inversions(&effects).len(), 1);
    let view = test.table.lock_order_view(&NameFilter::all());
    let [declared] = &view.declared[..] else {
        panic!("one order is declared: {:?}", view.declared)
    };
    let prefixes = (&*declared.before, &*declared.after);
    assert_eq!(prefixes, ("prod/deploy/", "prod/migrations/"));
    let violated = view.violated_policies.iter();
    let violated: Vec<_> = violated
        .map(|((before, after), policy)| (before.as_str(), after.as_str(), &**policy))
        .collect();
    let expected = ("prod/migrations", "prod/deploy", "prod/migrations/");
    assert_eq!(violated, [expected]);
}

#[test]
fn a_contradiction_without_an_earlier_observation_is_reported() {
    let (mut test, s) = TestTable::with_sessions(1);
    let policy = Policy {
        after: vec!["a/".into()],
        ..Policy::default()
    };
    test.policy("b/", policy);
    take(&mut test, s[0], "b/1", "anna");
    let effects = take(&mut test, s[0], "a/1", "anna");
    assert_eq!(inversions(&effects).len(), 1);
    assert!(inversions(&take(&mut test, s[0], "a/2", "anna")).is_empty());
}

#[test]
fn a_delegated_lock_counts_for_the_lock_order_after_its_return() {
    let (mut test, pods) = TestTable::with_sessions(1);
    let (delegation, delegated) = delegate(&mut test, pods[0], "orders/1", X);
    take(&mut test, pods[0], "stock/1", "c1"); // `c1` requested the delegation, which may be idle now
    assert!(edges(&test).is_empty());
    let token = tokens(delegated.block)[0];
    let retained = RetainedClaim {
        info: claim_info("local"),
        mode: X,
        token,
        metadata: BTreeMap::new(),
        held_ms: 0,
        granted_at_ms: 0,
        waited_ms: 0,
    };
    test.operate(
        pods[0],
        return_delegation(delegation, Some(token), vec![retained]),
    );
    take(&mut test, pods[0], "stock/2", "local");
    assert_eq!(edges(&test), [edge("orders", "stock", 1)]);
}

#[test]
fn the_number_of_recorded_lock_orders_is_limited() {
    let (mut test, s) = TestTable::with_sessions(1);
    // The owner holds all its claims, so each further one adds an order for each of the newest 64 locks.
    let many = 120;
    for number in 0..many {
        let operation = acquire(number, &[(&format!("c{number}"), X)], owned("anna"));
        let seq = number + 1;
        test.log
            .push(Command::Operate(operate(s[0], seq, operation)));
        let command = test.log.last().expect("just pushed").clone();
        test.table.apply(seq, &command);
    }
    let seen: u64 = (0..many).map(|held| held.min(64)).sum();
    assert!(seen > ORDER_EDGES_MAX as u64, "{seen}");
    assert_eq!(test.table.lock_order_edges().count(), ORDER_EDGES_MAX);
    let missed = test.table.counters().missed_order_edges;
    assert_eq!(missed, seen - ORDER_EDGES_MAX as u64);
    let objects: BTreeMap<StoredKey, StoredObject> = test.table.objects().collect();
    assert_eq!(Table::load(objects).as_ref(), Ok(&test.table));
}

/// The classes of each listed inversion.
fn cycles(test: &TestTable) -> Vec<String> {
    let cycles = test.table.lock_order_edges().map(|it| &it.2.closed_cycle);
    let cycles = cycles.filter(|it| !it.is_empty());
    cycles
        .map(|it| Vec::from_iter(it.iter().map(|class| class.as_str())).join(" "))
        .collect()
}

#[test]
fn a_full_lock_order_evicts_the_edge_seen_longest_ago() {
    let (mut test, session) = TestTable::of_version(NEWEST);
    let team = (session, "");
    for locks in [["cron:1", "report/1"], ["a", "b"], ["x", "y"], ["y", "x"]] {
        test.nest(team, locks);
    }
    for number in 0..ORDER_EDGES_MAX {
        test.nest(team, [&format!("order-{number}"), "stock/1"]);
        if number == 100 {
            test.nest(team, ["a", "b"]);
            test.nest(team, ["y", "x"]);
        }
    }
    let kept = edges(&test);
    assert_eq!(kept.len(), ORDER_EDGES_MAX);
    assert!(!kept.contains(&edge("x", "y", 1)) && !kept.contains(&edge("order-2", "stock", 1)));
    assert_eq!(cycles(&test), ["y x"]);
    test.check_whole();

    // The first of these contradicts the very edge that it evicts. Nothing contradicts the last any more.
    for locks in [
        ["stock/1", "order-3"],
        ["b", "a"],
        ["report/2", "cron:2"],
        ["y", "x"],
    ] {
        test.nest(team, locks);
    }
    assert_eq!(cycles(&test), ["b a", "report cron", "stock order-3"]);
    test.check_whole();
}

#[test]
fn a_lock_order_that_was_full_before_the_upgrade_reports_again() {
    let (mut test, session) = TestTable::of_version(4);
    let policy = Policy {
        after: vec!["job:build:".into()],
        ..Policy::default()
    };
    test.policy("job:deploy:", policy);
    let team = (session, "");
    for number in 0..ORDER_EDGES_MAX {
        test.nest(
            team,
            [&format!("user:{number}"), &format!("order:{number}")],
        );
    }
    for (version, expected) in [(4, &[][..]), (5, &["b a", "order user"])] {
        test.apply_unchecked(&Command::SetTableVersion(version));
        for locks in [
            ["user:1", "order:1"],
            ["order:2", "user:2"],
            ["a", "b"],
            ["b", "a"],
        ] {
            test.nest(team, locks);
        }
        assert_eq!(cycles(&test), expected);
        let stores_recency = test
            .table
            .lock_order_edges()
            .any(|it| it.2.last_seen != Revision(0));
        assert!(version == 5 || !stores_recency);
    }
    take(&mut test, session, "job:deploy:1", "anna");
    assert_eq!(
        inversions(&take(&mut test, session, "job:build:1", "anna")).len(),
        1
    );
    assert!(edges(&test).contains(&edge("job:deploy", "job:build", 1)));
    test.check_whole();
}

#[test]
fn a_full_lock_order_of_plain_names_is_searched_only_briefly() {
    let (mut test, session) = TestTable::of_version(NEWEST);
    let team = (session, "");
    for number in 0..ORDER_EDGES_MAX / 2 {
        test.nest(team, [&format!("outer-{number}"), "a"]);
        test.nest(team, ["b", &format!("inner-{number}")]);
    }
    test.nest(team, ["a", "b"]);
    assert!(!edges(&test).contains(&edge("a", "b", 1)));
    assert_eq!(test.table.counters().missed_order_edges, 1);
    test.nest(team, ["inner-999", "b"]);
    assert_eq!(cycles(&test), ["inner-999 b"]);
    test.check_whole();
}

#[test]
fn an_inversion_over_many_classes_is_found() {
    let (mut test, session) = TestTable::of_version(NEWEST);
    for at in 0..40 {
        assert!(cycles(&test).is_empty());
        test.nest(
            (session, ""),
            [&format!("c{at}:1"), &format!("c{}:2", (at + 1) % 40)],
        );
    }
    assert_eq!(cycles(&test)[0].split(' ').count(), 40);
}

#[test]
fn a_deadlock_is_recorded_with_its_cycle_and_trace_ids() {
    let (mut test, s) = TestTable::with_sessions(2);
    test.granted(s[0], &[("a", X)], owned("anna"));
    test.granted(s[1], &[("b", X)], owned("bert"));
    let traced = |id: u64, lock: &str, owner: &'static str, trace: &str| {
        let Operation::Acquire(mut acquire) = acquire(id, &[(lock, X)], owned(owner)) else {
            unreachable!("acquire() returns Operation::Acquire")
        };
        acquire.info.trace_id = trace.into();
        Operation::Acquire(acquire)
    };
    test.operate(s[0], traced(2, "b", "anna", "aa"));
    let (reply, _) = test.operate(s[1], traced(2, "a", "bert", "bb"));
    let OperationReply::Refused(Refusal::Deadlock(cycle)) = reply else {
        panic!("no deadlock: {reply:?}")
    };
    let deadlocks = test
        .table
        .deadlocks_in(DeadlockRange::newest(9), &NameFilter::all())
        .deadlocks;
    assert_eq!(deadlocks.len(), 1);
    assert_eq!(*deadlocks[0].edges, *cycle);
    assert!(!deadlocks[0].is_truncated());
    let traces: Vec<&str> = cycle
        .iter()
        .map(|edge| &*edge.waiter.info.trace_id)
        .collect();
    assert_eq!(traces, ["bb", "aa"]);
    let (revision, newest) = test
        .table
        .history()
        .next()
        .expect("the deadlock is recorded");
    assert_eq!(revision, deadlocks[0].revision);
    assert!(matches!(newest.event, HistoryEvent::Deadlocked { .. }));
}

#[test]
fn only_the_first_claims_of_a_very_long_cycle_are_recorded() {
    let (mut test, s) = TestTable::with_sessions(1);
    let owners: Vec<String> = (0..40).map(|at| format!("o{at}")).collect();
    let acquire = |at: usize, lock: usize| {
        let Operation::Acquire(mut acquire) = acquire(at as u64, &[(&format!("l{lock}"), X)], WAIT)
        else {
            unreachable!("acquire() returns Operation::Acquire")
        };
        acquire.info.owner = OwnerId::parse(&owners[at]).expect("an owner");
        Operation::Acquire(acquire)
    };
    for at in 0..40 {
        test.operate(s[0], acquire(at, at));
    }
    for at in 0..40 {
        test.operate(s[0], acquire(at, (at + 1) % 40));
    }
    let deadlocks = test
        .table
        .deadlocks_in(DeadlockRange::newest(9), &NameFilter::all())
        .deadlocks;
    assert_eq!((deadlocks.len(), deadlocks[0].edges.len()), (1, 32));
    assert!(deadlocks[0].is_truncated());
}

#[test]
fn a_list_of_sessions_counts_no_more_claims_than_a_bound() {
    let (mut test, s) = TestTable::with_sessions(2);
    let count = CLAIMS_COUNTED_MAX as u64 + 10;
    for seq in 1..=count {
        let operation = acquire(seq, &[(&format!("l{seq}"), X)], TRY);
        let command = Command::Operate(operate(s[0], seq, operation));
        test.table.apply(seq, &command);
    }
    let view = test.table.sessions_view(&NameFilter::all());
    let claims: Vec<u32> = view.sessions.iter().map(|it| it.claims).collect();
    assert_eq!((claims, view.truncated), (vec![20_000, 0], true));
}
