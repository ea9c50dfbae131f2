//! Policies: bounds on what claims may do, by name prefix.

use sidelock_table::command::*;
use sidelock_table::effect::Effect;
use sidelock_table::id::*;
use sidelock_table::reply::*;

use super::test_table::*;

fn after(earlier: &str, order_enforced: bool) -> Policy {
    Policy {
        after: vec![earlier.into()],
        order_enforced,
        ..Policy::default()
    }
}

impl TestTable {
    fn set_policy(&mut self, prefix: &str, policy: Policy) -> Result<(), PolicyError> {
        let (prefix, policy) = (prefix.into(), Some(policy));
        match self.apply(Command::SetPolicy { prefix, policy }).0 {
            Reply::PolicySet(result) => result,
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    pub fn delegate(&mut self, session: SessionId, lock: &str) -> OperationReply {
        let seq = self.seqs.get(&session).copied().unwrap_or(0) + 1;
        let Operation::Acquire(acquire) = acquire(seq, &[(lock, X)], WAIT) else {
            unreachable!("it is an acquire");
        };
        let block_size = 10;
        let request = Operation::Delegate {
            acquire,
            block_size,
        };
        self.operate(session, request).0
    }
}

#[test]
fn an_identity_has_at_most_the_claims_that_the_policy_allows() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    let policy = Policy {
        claims_max: Some(2),
        ..Policy::default()
    };
    test.policy("jobs/", policy);
    let (first, _) = test.granted(sessions[0], &[("jobs/1", X)], TRY);
    test.granted(sessions[0], &[("jobs/2", X), ("jobs/3", X)], TRY);
    let refused = Refusal::TooManyClaims {
        claims_max: 2,
        policy_prefix: "jobs/".into(),
    };
    assert_eq!(test.refused(sessions[0], &[("jobs/4", X)], WAIT), refused);
    test.granted(sessions[0], &[("other", X)], TRY);
    test.granted(sessions[1], &[("jobs/4", X)], TRY);
    test.release(first, sidelock_table::claim::EndCause::Released);
    test.granted(sessions[0], &[("jobs/5", X)], TRY);
    let loaded = sidelock_table::Table::load(test.table.objects()).expect("valid objects");
    assert_eq!(loaded, test.table);
}

#[test]
fn an_enforced_order_refuses_the_earlier_lock() {
    for is_enforced in [true, false] {
        let (mut test, sessions) = TestTable::with_sessions(1);
        let policy = after("deploy/", is_enforced);
        assert_eq!(test.set_policy("migrations/", policy), Ok(()));
        let owner = owned("ann");
        test.granted(sessions[0], &[("migrations/1", X)], owner);
        let (_, reply) = test.take(sessions[0], &[("deploy/1", X)], owner);
        let refused = OperationReply::Refused(Refusal::LockOrder {
            lock: name("deploy/1"),
            held: name("migrations/1"),
            policy_prefix: "migrations/".into(),
        });
        assert_eq!(reply == refused, is_enforced, "{reply:?}");
        // Other owners, and the declared order, are not affected.
        test.granted(sessions[0], &[("deploy/2", X)], owned("bob"));
        test.granted(sessions[0], &[("migrations/2", X)], owned("bob"));
    }
}

#[test]
fn an_order_must_not_form_a_cycle() {
    let (mut test, _) = TestTable::with_sessions(1);
    assert_eq!(test.set_policy("a/", after("b/", true)), Ok(()));
    assert_eq!(test.set_policy("b/", after("c/", false)), Ok(()));
    let cycle = |prefix: &str| Err(PolicyError::Cycle(prefix.into()));
    assert_eq!(test.set_policy("c/", after("a/x", true)), cycle("c/"));
    assert_eq!(test.set_policy("d/", after("d/x/", true)), cycle("d/"));
    assert_eq!(test.table.policies().count(), 2);
}

#[test]
fn a_policy_recalls_the_delegations_that_it_forbids() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let delegated = test.delegate(sessions[0], "a/1");
    assert!(matches!(delegated, OperationReply::Delegated(_)));
    let policy = Some(Policy {
        delegation_disabled: true,
        ..Policy::default()
    });
    let prefix = "a/".into();
    let (_, effects) = test.apply(Command::SetPolicy { prefix, policy });
    let is_recall = |effect: &Effect| matches!(effect, Effect::Recalled { .. });
    assert!(effects.iter().any(is_recall), "{effects:?}");
    let plain = test.delegate(sessions[0], "a/2");
    assert!(matches!(plain, OperationReply::Granted(_)), "{plain:?}");
}

#[test]
fn a_change_of_a_policy_over_many_locks_takes_several_commands() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    for lock in 0..3_000 {
        let seq = lock + 1;
        let lock = format!("a/{lock:04}");
        let operation = acquire(seq, &[(&lock, X)], TRY);
        let command = Command::Operate(operate(sessions[0], seq, operation));
        test.table.apply(seq, &command);
    }
    let set = Command::SetPolicy {
        prefix: "a/".into(),
        policy: Some(Policy::default()),
    };
    test.table.apply(4_000, &set);
    let mut commands = 0;
    while test.table.has_deferred_queues() {
        test.table.apply(4_001 + commands, &Command::ServeQueues);
        commands += 1;
    }
    assert_eq!(commands, 2);
}
