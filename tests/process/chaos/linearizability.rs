//! Tests the check for linearizability on which the runs rely.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock_testkit::sidecar::linearizability::{Grant, Mode, check};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

#[derive(Clone, Debug, Default)]
struct Lock {
    held: Option<u64>,
    newest: u64,
}

#[derive(Clone, Debug, PartialEq)]
enum Op {
    Acquire,
    End(u64),
}

#[derive(Clone, Debug, PartialEq)]
enum Ret {
    Token(u64),
    Ended,
}

impl SequentialSpec for Lock {
    type Op = Op;
    type Ret = Ret;

    fn invoke(&mut self, op: &Op) -> Ret {
        if let Op::End(token) = op
            && self.held == Some(*token)
        {
            self.held = None;
        }
        Ret::Ended
    }

    fn is_valid_step(&mut self, op: &Op, ret: &Ret) -> bool {
        match (op, ret) {
            (Op::Acquire, Ret::Token(token)) => {
                let may = self.held.is_none() && *token > self.newest;
                (self.held, self.newest) = (Some(*token), *token);
                may
            }
            (Op::End(_), Ret::Ended) => {
                self.invoke(op);
                true
            }
            _ => false,
        }
    }
}

/// Events of the same time happen in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum What {
    Asked,
    Ends,
    Granted,
}

/// Searches all orders. A claim can end at any time after `held_until`.
fn is_linearizable(grants: &[Grant]) -> bool {
    let mut events: Vec<(u64, What, usize)> = Vec::new();
    for (at, grant) in grants.iter().enumerate() {
        events.push((grant.requested_at, What::Asked, at));
        events.push((grant.granted_at, What::Granted, at));
        events.push((grant.held_until, What::Ends, at));
    }
    events.sort();
    let mut tester = LinearizabilityTester::new(Lock::default());
    for (_, what, at) in events {
        let token = grants[at].token;
        match what {
            What::Asked => tester.on_invoke((at, 0), Op::Acquire).map(|_| ()),
            What::Granted => tester.on_return((at, 0), Ret::Token(token)).map(|_| ()),
            What::Ends => tester.on_invoke((at, 1), Op::End(token)).map(|_| ()),
        }
        .expect("each claim is a thread");
    }
    tester.is_consistent()
}

fn grant(mode: Mode, token: u64, granted_at: u64, held_until: u64) -> Grant {
    Grant {
        mode,
        token,
        requested_at: granted_at,
        granted_at,
        held_until,
    }
}

#[test]
fn only_compatible_claims_may_overlap() {
    let (exclusive, shared) = (Mode::Exclusive, Mode::Shared);
    check(&[grant(shared, 1, 0, 9), grant(shared, 2, 1, 8)]).expect("they share");
    check(&[grant(shared, 1, 0, 5), grant(exclusive, 2, 5, 8)]).expect("one after the other");
    check(&[grant(shared, 1, 0, 5), grant(exclusive, 2, 4, 8)]).expect_err("at the same time");
    check(&[grant(shared, 3, 0, 4), grant(exclusive, 2, 5, 8)]).expect_err("the tokens went back");
    let permit = Mode::Permit { of: 2 };
    let two = [grant(permit, 1, 0, 9), grant(permit, 2, 1, 9)];
    check(&two).expect("there are two");
    check(&[two[0], two[1], grant(permit, 3, 9, 10)]).expect("two have ended");
    check(&[two[0], two[1], grant(permit, 3, 8, 10)]).expect_err("a third");
}

#[test]
fn the_check_agrees_with_a_search_over_all_orders() {
    let mut rng = StdRng::seed_from_u64(1);
    let (mut good, mut bad) = (0, 0);
    for _ in 0..3_000 {
        let count = rng.random_range(1..5);
        let grants: Vec<Grant> = (0..count)
            .map(|_| {
                let requested_at = rng.random_range(0..12);
                let granted_at = requested_at + rng.random_range(0..8);
                let held_until = granted_at + rng.random_range(0..3);
                let token = rng.random_range(1..6);
                Grant {
                    mode: Mode::Exclusive,
                    token,
                    requested_at,
                    granted_at,
                    held_until,
                }
            })
            .collect();
        let verdict = check(&grants).is_ok();
        assert_eq!(verdict, is_linearizable(&grants), "{grants:?}");
        if verdict { good += 1 } else { bad += 1 }
    }
    assert!(good > 300 && bad > 300, "{good} good, {bad} bad");
}
