//! One small test for each bug that the random schedules found.

use sidelock_table::Command;
use sidelock_table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock_table::command::{
    Acquire, BreakLock, Closure, ConsentRule, DurableRelease, LeaseRenewal, OpenSession, Operation,
    Policy, Release, SequencedOperation, Take,
};
use sidelock_table::id::{
    ClaimId, ClaimRef, Generation, LockName, OwnerId, RenewalNumber, Seq, SessionId, SessionKey,
};
use sidelock_table::reply::{DurableReply, OperationReply, Refusal, Reply, SequencedReply};
use sidelock_table::team::Team;
use sidelock_table::team::TeamClaimId;

use super::comparison::Run;
use super::outcome;

const PERMIT: fn(u32, u32) -> Mode = |permits, limit| Mode::Semaphore { permits, limit };

/// A session in which each claim has its own owner.
struct TestSession {
    run: Run,
    session: SessionId,
    seq: u64,
}

impl TestSession {
    fn new() -> Self {
        let mut run = Run::default();
        let (key, identity) = (SessionKey(1), outcome::identity());
        let open = Command::OpenSession(OpenSession {
            key,
            ttl_ms: 1_000,
            identity,
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        });
        let Reply::SessionOpened { session, .. } = run.step(&open) else {
            panic!("a session opens");
        };
        Self {
            run,
            session,
            seq: 0,
        }
    }

    fn operate(&mut self, operation: Operation) -> OperationReply {
        self.seq += 1;
        let command = Command::Operate(SequencedOperation {
            session: self.session,
            generation: Generation(1),
            seq: Seq(self.seq),
            acked: Seq(0),
            operation,
        });
        match self.run.step(&command) {
            Reply::Operated(SequencedReply::Applied(reply)) => reply,
            other => panic!("unexpected reply to {command:?}: {other:?}"),
        }
    }

    fn acquire(&mut self, requests: &[(&str, Mode)]) -> OperationReply {
        self.acquire_as(&format!("o{}", self.seq), requests)
    }

    fn acquire_as(&mut self, owner: &str, requests: &[(&str, Mode)]) -> OperationReply {
        let name = ClaimRef {
            session: self.session,
            seq: Seq(self.seq + 1),
        };
        let acquire = acquire(outcome::claim_id(name), owner, requests);
        self.operate(Operation::Acquire(acquire))
    }

    fn policy(&mut self, prefix: &str, policy: Option<Policy>) {
        self.run.step(&Command::SetPolicy {
            prefix: prefix.into(),
            policy,
        });
    }
}

fn acquire(claim_id: ClaimId, owner: &str, requests: &[(&str, Mode)]) -> Acquire {
    let requests = requests.iter().map(|(name, mode)| LockRequest {
        name: LockName::parse(name).expect("a valid name"),
        mode: *mode,
    });
    Acquire {
        info: ClaimInfo {
            owner: OwnerId::parse(owner).expect("letters and digits"),
            ..ClaimInfo::new(claim_id)
        },
        locks: requests.collect(),
        wait: true,
        metadata: [].into(),
        value: None,
        accepts_turn: false,
    }
}

/// A durable claim with the id `durable` over exclusive locks. Its minimum hold is 30 s.
struct DurableTest(TestSession);

impl DurableTest {
    fn new() -> Self {
        let mut test = TestSession::new();
        test.run.step(&Command::SetTableVersion(1));
        Self(test)
    }

    fn take(&mut self, locks: &[&str]) -> DurableReply {
        let locks: Vec<_> = locks.iter().map(|lock| (*lock, Mode::Exclusive)).collect();
        let take = Take {
            session: self.0.session,
            attempt: 1,
            fingerprint: 1,
            acquire: acquire(Self::id(), "owner", &locks),
            ttl_ms: 60_000,
            min_hold_ms: 30_000,
            hold_max_ms: None,
        };
        match self.0.run.step(&Command::Take(Box::new(take))) {
            Reply::Durable(reply) => *reply,
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    fn id() -> ClaimId {
        ClaimId::parse("durable").expect("letters")
    }

    fn claim(&self) -> ClaimRef {
        let claim = self
            .0
            .run
            .table
            .durable_claim(&TeamClaimId::without_team(&Self::id()));
        claim.expect("the claim is live")
    }

    fn release(&mut self) {
        let release = DurableRelease {
            team: Team::default(),
            id: Self::id(),
            attempt: None,
            cause: EndCause::Released,
            is_unused: false,
            checked_claim: None,
        };
        self.0.run.step(&Command::ReleaseDurable(release));
    }

    fn request_break(&mut self, lock: &str) {
        self.0.run.step(&Command::Break(BreakLock {
            lock: LockName::parse(lock).expect("a valid name"),
            reason: "stuck".into(),
            force: false,
            operator: "ann".into(),
        }));
    }

    fn close(&mut self, prefix: &str) {
        let closure = Closure {
            reason: "index rebuild".into(),
            operator: "ann".into(),
            grace_ms: 2_000,
            ..Closure::default()
        };
        self.0.run.step(&Command::SetClosure {
            prefix: prefix.into(),
            closure: Some(closure),
        });
    }

    fn is_held(&self) -> bool {
        !self.0.run.model.claims.is_empty()
    }
}

fn limit(limit: u32) -> Option<Policy> {
    Some(Policy {
        semaphore_limit: Some(limit),
        ..Policy::default()
    })
}

#[test]
fn bug_0001_a_policy_without_a_limit_shadows_one_with_a_limit() {
    let mut test = TestSession::new();
    test.policy("a", Some(Policy::default()));
    assert!(matches!(
        test.acquire(&[("a", PERMIT(2, 2))]),
        OperationReply::Granted(_)
    ));
    assert!(matches!(
        test.acquire(&[("a", PERMIT(1, 2))]),
        OperationReply::Queued { .. }
    ));
    test.policy("", limit(4));
    assert!(
        test.run.model.claims.iter().any(|claim| claim.waits()),
        "the policy of `a` still applies"
    );
    test.policy("a", None); // the policy of the empty prefix applies now, and its limit has room
    assert!(!test.run.model.claims.iter().any(|claim| claim.waits()));
}

#[test]
fn bug_0002_nobody_waits_for_a_lock_whose_policy_lets_nobody_wait_though_it_was_never_used() {
    let mut test = TestSession::new();
    let nobody = Policy {
        waiters_max: Some(0),
        ..Policy::default()
    };
    test.policy("b", Some(nobody));
    assert!(matches!(
        test.acquire(&[("a", Mode::Exclusive)]),
        OperationReply::Granted(_)
    ));
    let both = [("a", Mode::Exclusive), ("b", Mode::Exclusive)];
    let reply = test.acquire(&both);
    assert!(
        matches!(&reply, OperationReply::Refused(Refusal::QueueFull { lock, .. }) if lock.as_str() == "b"),
        "{reply:?}"
    );
    // The refused claim is not in any queue.
    let (claim, cause) = (Seq(1), EndCause::Released);
    test.operate(Operation::Release(Release {
        claim,
        cause,
        waited_ms: 0,
        held_ms: 0,
        keeps_turn: false,
    }));
    assert!(matches!(test.acquire(&both), OperationReply::Granted(_)));
}

#[test]
fn bug_0081_the_minimum_hold_also_counts_after_the_longest_hold() {
    let mut test = DurableTest::new();
    test.take(&["a"]);
    let claim = test.claim();
    test.0.run.step(&Command::RenewLeases(vec![LeaseRenewal {
        claim,
        ttl_ms: 1_000,
        based_on: RenewalNumber(1),
        value: None,
        is_last: true,
        requested_ttl_ms: None,
        is_confirmation: false,
    }]));
    let expire = Command::ExpireLeases(vec![(claim, RenewalNumber(2))]);
    test.0.run.step(&expire);
    assert!(test.is_held());
}

#[test]
fn bug_0082_an_operators_break_ends_the_minimum_hold() {
    let mut test = DurableTest::new();
    test.take(&["a"]);
    test.request_break("a");
    assert!(test.is_held(), "the holder may still work");
    test.release();
    assert!(!test.is_held());
    let mut test = DurableTest::new();
    test.take(&["a"]);
    test.release();
    assert!(test.is_held());
    test.request_break("a");
    assert!(!test.is_held());
}

#[test]
fn bug_0083_an_owner_in_a_minimum_hold_is_not_deadlocked() {
    let mut test = DurableTest::new();
    test.take(&["a"]);
    test.release();
    let mut acquire = |owner, lock| test.0.acquire_as(owner, &[(lock, Mode::Exclusive)]);
    assert!(matches!(acquire("other", "b"), OperationReply::Granted(_)));
    assert!(matches!(
        acquire("other", "a"),
        OperationReply::Queued { .. }
    ));
    let reply = acquire("owner", "b");
    assert!(matches!(reply, OperationReply::Queued { .. }), "{reply:?}");
}

#[test]
fn bug_0084_the_holder_of_closed_locks_is_asked_once_to_leave() {
    let mut test = DurableTest::new();
    let both = [("a", Mode::Exclusive), ("ab", Mode::Exclusive)];
    test.0.acquire(&both);
    test.close("a"); // the model expects one notice
    test.0.policy("a", limit(4)); // and none here
    assert_eq!(test.0.run.outcome_counts["asked to leave a closed lock"], 1);
}

#[test]
fn bug_0085_validators_are_not_asked_about_a_closed_lock() {
    let mut test = DurableTest::new();
    let consent = Some(ConsentRule {
        validators: vec!["ops/*".into()],
        needed: 1,
        within_ms: 60_000,
    });
    let policy = Policy {
        consent,
        ..Policy::default()
    };
    test.0.policy("a", Some(policy));
    test.close("a");
    let reply = test.take(&["a"]);
    assert!(
        matches!(reply, DurableReply::Refused(Refusal::Closed { .. })),
        "{reply:?}"
    );
}

#[test]
fn bug_0086_a_revoked_grant_that_nobody_has_confirmed_ends_after_10_seconds() {
    let mut test = DurableTest::new();
    test.0.acquire(&[("a", Mode::Exclusive)]);
    test.take(&["a"]);
    test.0.operate(Operation::Release(Release {
        claim: Seq(1),
        cause: EndCause::Released,
        waited_ms: 0,
        held_ms: 0,
        keeps_turn: false,
    }));
    test.request_break("a");
    let timer = test.0.run.table.lease_timer(test.claim());
    assert_eq!(timer.map(|timer| timer.ttl_ms), Some(10_000));
}
