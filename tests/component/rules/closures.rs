//! Closures: names that are closed for maintenance.

use sidelock_table::claim::EndCause;
use sidelock_table::command::*;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::effect::Effect;
use sidelock_table::id::*;
use sidelock_table::reply::*;

use super::durable_claims::{ID, found, request};
use super::test_table::*;

fn closure(revokes: bool) -> Closure {
    Closure {
        reopens: false,
        reason: "index rebuild".into(),
        operator: "ann".into(),
        grace_ms: 2_000,
        revokes,
        since: Revision(0),
        is_revoking: false,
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
