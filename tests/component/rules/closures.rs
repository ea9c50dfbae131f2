//! Closures: names that are closed for maintenance.

use sidelock_table::claim::EndCause;
use sidelock_table::command::*;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::effect::Effect;
use sidelock_table::reply::*;

use super::durable_claims::{ID, found, request};
use super::test_table::*;

fn closure(revokes: bool) -> Closure {
    Closure {
        reason: "index rebuild".into(),
        operator: "ann".into(),
        grace_ms: 2_000,
        revokes,
        ..Closure::default()
    }
}

impl TestTable {
    fn set_closure(&mut self, closure: Option<Closure>) -> Vec<Effect> {
        let prefix = "a/".into();
        self.apply(Command::SetClosure { prefix, closure }).1
    }
}

#[test]
fn nobody_is_granted_a_closed_lock() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    let (holder, _) = test.granted(sessions[0], &[("a/1", X)], TRY);
    let waiter = test.queued(sessions[1], &[("a/1", X)], WAIT);
    let refusal = Refusal::Closed {
        lock: name("a/1"),
        prefix: "a/".into(),
        reason: "index rebuild".into(),
    };
    let effects = test.set_closure(Some(closure(false)));
    let is_refused = |effect: &Effect| matches!(effect, Effect::Refused { claim, refusal: why, .. } if *claim == waiter && *why == refusal);
    assert!(effects.iter().any(is_refused), "{effects:?}");
    let is_notified = |effect: &Effect| matches!(effect, Effect::LeaveRequested { claim, grace_ms: 2_000, .. } if *claim == holder);
    assert!(effects.iter().any(is_notified), "{effects:?}");
    assert_eq!(test.refused(sessions[1], &[("a/1", X)], WAIT), refusal);
    assert_eq!(test.release(holder, EndCause::Released), []);
    assert_eq!(test.refused(sessions[1], &[("a/1", X)], TRY), refusal);
    test.granted(sessions[1], &[("b/1", X)], TRY);
    test.set_closure(None);
    test.granted(sessions[1], &[("a/1", X)], TRY);
}

#[test]
fn everybody_who_reads_a_durable_claim_sees_that_its_lock_is_closed() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let before = found(test.take_durable(request(sessions[0], ID, "a/1", 1)));
    let leave_request = |view: &DurableView| match &view.stage {
        DurableStage::Holding { leave_request, .. } => leave_request.clone(),
        other => panic!("the claim holds its lock, not {other:?}"),
    };
    assert_eq!(leave_request(&before), None);
    let effects = test.set_closure(Some(closure(false)));
    assert!(effects.contains(&Effect::DurableChanged(before.claim.claim)));
    let view = test.durable(ID);
    let request = leave_request(&view).expect("the lock is closed");
    assert_eq!(
        (&*request.reason, request.left_ms),
        ("index rebuild", 2_000)
    );
    assert!(view.revision > before.revision, "it is news");
    test.set_closure(None);
    assert_eq!(leave_request(&test.durable(ID)), None);
}

#[test]
fn after_the_grace_a_closure_revokes_only_if_it_says_so_and_is_still_the_same() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let (holder, _) = test.granted(sessions[0], &[("a/1", X)], TRY);
    let since = |test: &TestTable| {
        let mut closures = test.table.closures();
        closures.next().expect("closed").1.since
    };
    let revoke = |test: &mut TestTable, since| {
        let prefix = "a/".into();
        let (_, effects) = test.apply(Command::EndClosureGrace { prefix, since });
        effects.iter().any(
            |effect| matches!(effect, Effect::BreakRequested { claim, .. } if *claim == holder),
        )
    };
    test.set_closure(Some(closure(false)));
    let first = since(&test);
    assert!(!revoke(&mut test, first), "it does not revoke");
    test.set_closure(Some(closure(true)));
    assert!(!revoke(&mut test, first), "it was closed anew");
    let second = since(&test);
    assert!(revoke(&mut test, second));
    let loaded = sidelock_table::Table::load(test.table.objects()).expect("valid objects");
    assert_eq!(loaded, test.table);
}

impl TestTable {
    /// Closes a prefix, and lets its grace pass.
    fn close_and_wait(&mut self, prefix: &str, closure: Closure) -> Vec<Effect> {
        let (prefix, closure): (std::sync::Arc<str>, _) = (prefix.into(), Some(closure));
        self.apply(Command::SetClosure {
            prefix: prefix.clone(),
            closure,
        });
        let closed = self.table.closures().find(|(it, _)| **it == prefix);
        let since = closed.expect("it is closed").1.since;
        self.apply(Command::EndClosureGrace { prefix, since }).1
    }
}

#[test]
fn a_wider_closure_revokes_under_a_narrower_one() {
    for (version, is_revoked) in [(3, false), (4, true)] {
        let (mut test, session) = TestTable::of_version(version);
        let (holder, _) = test.granted(session, &[("shop/db/ü/1", X)], TRY);
        for prefix in ["shop/db/ü", "shop/db/"] {
            test.close_and_wait(prefix, closure(false));
        }
        let effects = test.close_and_wait("shop/", closure(true));
        let is_break =
            |it: &Effect| matches!(it, Effect::BreakRequested { claim, .. } if *claim == holder);
        assert_eq!(effects.iter().any(is_break), is_revoked, "{effects:?}");
    }
}

#[test]
fn a_forced_closure_frees_every_kind_of_holder_in_steps() {
    let (mut test, session) = TestTable::of_version(4);
    test.granted(session, &[("jobs/one", X), ("other/joint", X)], TRY);
    test.delegate(session, "jobs/delegated");
    assert!(test.set_key(session, "key", "jobs/key", "value"));
    test.granted(session, &[("other/kept", X)], TRY);
    for number in 0..3_000 {
        let lock = format!("jobs/{}", number % 1_500 * usize::from(number < 1_500));
        let mut take = request(session, &format!("leak-{number}"), &lock, 1);
        take.acquire.locks[0].mode = S;
        take.min_hold_ms = 60_000;
        test.table.apply(1, &Command::Take(Box::new(take)));
    }
    let forced = Closure {
        forces: true,
        ..closure(true)
    };
    test.close_and_wait("jobs/", forced);
    assert!(test.table.sizes().claims > 1, "one command does a part");
    while test.table.has_deferred_queues() {
        // As after a restart.
        test.table = sidelock_table::Table::load(test.table.objects()).unwrap();
        test.apply(Command::ServeQueues);
    }
    assert_eq!(test.table.sizes().claims, 1);
    assert!(test.is_held("other/kept"));
}
