//! Waiters of a session that has lost its right to their locks.

use sidelock_table::claim::EndCause;
use sidelock_table::command::Command;
use sidelock_table::durable::view::DurableStage;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Seq};
use sidelock_table::reply::Refusal;

use super::durable_claims::{ID, found, request};
use super::test_table::*;

impl TestTable {
    fn deny(&mut self, claim: ClaimRef) -> Vec<Effect> {
        let lock = name("a");
        self.apply(Command::DenyWaiter { claim, lock }).1
    }
}

#[test]
fn a_denial_ends_a_waiter_and_never_a_holder() {
    let (mut test, sessions) = TestTable::with_sessions(3);
    let (holder, _) = test.granted(sessions[0], &[("a", X)], TRY);
    let denied = test.queued(sessions[1], &[("a", X)], WAIT);
    let next = test.queued(sessions[2], &[("a", X)], WAIT);
    assert_eq!(test.deny(holder), []);
    let is_refused = |effect: &Effect| matches!(effect, Effect::Refused { claim, refusal: Refusal::Denied { .. }, .. } if *claim == denied);
    assert!(test.deny(denied).iter().any(is_refused));
    assert_eq!(test.deny(denied), []);
    assert_eq!(test.release(holder, EndCause::Released), [next]);
}

#[test]
fn a_denial_ends_a_claim_that_awaits_consent() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    test.require_consent("a");
    let pending = found(test.take_durable(request(sessions[0], ID, "a", 1)));
    test.deny(pending.claim.claim);
    let refusal = Some(Refusal::Denied { lock: name("a") });
    let cause = EndCause::Cancelled;
    assert_eq!(
        test.durable(ID).stage,
        DurableStage::Ended {
            cause,
            refusal,
            is_used_up: false
        }
    );
}

#[test]
fn pages_list_each_waiter_of_one_session_once() {
    let (mut test, sessions) = TestTable::with_sessions(3);
    let session = sessions[1];
    test.require_consent("guarded");
    test.granted(sessions[0], &[("a", X)], TRY);
    test.granted(session, &[("b", X)], TRY);
    test.queued(sessions[2], &[("a", X)], WAIT);
    let waiters = [
        test.queued(session, &[("a", X)], WAIT),
        found(test.take_durable(request(session, ID, "guarded", 1)))
            .claim
            .claim,
        found(test.take_durable(request(session, &format!("{ID}2"), "a", 2)))
            .claim
            .claim,
    ];
    let seq = Seq(0);
    let next = |after: &ClaimRef| Some(test.table.grant_sources_after(*after, 1).pop()?.claim);
    let listed = std::iter::successors(Some(ClaimRef { session, seq }), next).skip(1);
    assert_eq!(listed.collect::<Vec<_>>(), waiters);
}
