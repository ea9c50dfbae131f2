//! Durable claims: who may end them, and when.

use std::collections::BTreeMap;

use sidelock_table::claim::*;
use sidelock_table::command::*;
use sidelock_table::durable::consent::CONSENTS_MAX;
use sidelock_table::durable::lease::CLOCK_STEP_MS;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::effect::Effect;
use sidelock_table::id::*;
use sidelock_table::reply::*;
use sidelock_table::team::Team;
use sidelock_table::team::TeamClaimId;

use super::test_table::*;

pub const ID: &str = "0123456789abcdef";

pub fn id(text: &str) -> ClaimId {
    ClaimId::parse(text).expect("a claim id")
}

/// The key of a claim that a sidecar without a name prefix has taken.
pub fn key(text: &str) -> TeamClaimId {
    TeamClaimId::without_team(&id(text))
}

pub fn request(session: SessionId, claim_id: &str, lock: &str, attempt: u64) -> Take {
    Take {
        session,
        attempt,
        fingerprint: 1,
        acquire: Acquire {
            info: ClaimInfo::new(id(claim_id)),
            locks: vec![LockRequest {
                name: name(lock),
                mode: X,
            }],
            wait: true,
            metadata: BTreeMap::new(),
            value: None,
            accepts_turn: false,
        },
        ttl_ms: 60_000,
        min_hold_ms: 0,
        hold_max_ms: None,
    }
}

impl TestTable {
    pub fn take_durable(&mut self, take: Take) -> DurableReply {
        self.durable_reply(Command::Take(Box::new(take)))
    }

    /// Claims under this prefix need the consent of an operator.
    pub fn require_consent(&mut self, prefix: &str) {
        let consent = ConsentRule {
            validators: vec!["ops/*".into()],
            needed: 1,
            within_ms: 60_000,
        };
        let policy = Policy {
            consent: Some(consent),
            ..Policy::default()
        };
        self.policy(prefix, policy);
    }

    pub fn release_durable(&mut self, claim_id: &str, attempt: Option<u64>) -> DurableReply {
        self.durable_reply(Command::ReleaseDurable(DurableRelease {
            team: Team::default(),
            id: id(claim_id),
            attempt,
            cause: EndCause::Released,
            is_unused: false,
            checked_claim: None,
        }))
    }

    fn durable_reply(&mut self, command: Command) -> DurableReply {
        match self.apply(command).0 {
            Reply::Durable(reply) => *reply,
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    pub fn renew_durable(&mut self, claim_id: &str, ttl_ms: u32) -> Option<RenewedLease> {
        let claim = self.table.durable_claim(&key(claim_id))?;
        let renewal = LeaseRenewal {
            claim,
            ttl_ms,
            based_on: RenewalNumber(0),
            value: None,
            is_last: false,
            requested_ttl_ms: None,
            is_confirmation: false,
        };
        match self.apply(Command::RenewLeases(vec![renewal])).0 {
            Reply::LeasesRenewed(renewed) => renewed[0],
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    fn expire_lease(&mut self, claim: ClaimRef, number: u64) {
        self.apply(Command::ExpireLeases(vec![(claim, RenewalNumber(number))]));
    }

    pub fn durable(&self, claim_id: &str) -> DurableView {
        let view = self.table.durable_view(&key(claim_id));
        view.expect("the id is known")
    }

    pub fn is_held(&self, lock: &str) -> bool {
        let lock = self.table.lock(&name(lock));
        lock.is_some_and(|lock| !lock.holders.is_empty())
    }
}

pub fn found(reply: DurableReply) -> DurableView {
    match reply {
        DurableReply::Found(view) => view,
        other => panic!("no claim: {other:?}"),
    }
}

fn has_ended(view: &DurableView, expected: EndCause) -> bool {
    matches!(view.stage, DurableStage::Ended { cause, .. } if cause == expected)
}

#[test]
fn a_durable_claim_outlives_its_session() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    let claim = found(test.take_durable(request(sessions[0], ID, "a", 1)));
    assert!(matches!(claim.stage, DurableStage::Holding { .. }));
    assert!(test.expire(sessions[0], 0).0);
    assert!(test.is_held("a"));
    assert_eq!(test.durable(ID).claim.identity.as_ref(), "pod-1");
    // Everything can be loaded again without the session.
    let loaded = sidelock_table::Table::load(test.table.objects()).expect("valid objects");
    assert_eq!(loaded, test.table);
    test.release_durable(ID, None);
    assert!(!test.is_held("a"));
}

#[test]
fn others_see_only_the_beginning_of_a_durable_claims_id() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let shown = match test.refused(sessions[1], &[("a", X)], TRY) {
        Refusal::Held { holder, .. } => holder.info,
        other => panic!("unexpected refusal: {other:?}"),
    };
    assert!(shown.claim_id.as_str().starts_with("01234567~"));
    assert!(!format!("{shown:?}").contains(ID));
    assert!(
        test.table
            .durable_view(&key(shown.claim_id.as_str()))
            .is_none()
    );
    let history: Vec<_> = test.table.history().collect();
    assert!(!format!("{history:?}").contains(ID));
}

#[test]
fn a_repeated_request_finds_the_same_claim() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let first = found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let resent = found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let repeated = found(test.take_durable(request(sessions[0], ID, "a", 2)));
    assert_eq!(first, resent);
    assert_eq!(first, repeated);
    let other = Take {
        fingerprint: 2,
        ..request(sessions[0], ID, "a", 3)
    };
    assert_eq!(test.take_durable(other), DurableReply::Conflict);
}

#[test]
fn an_id_in_use_is_a_conflict_for_other_sidecars() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let other = test.take_durable(request(sessions[1], ID, "a", 2));
    assert_eq!(other, DurableReply::Conflict);
}

#[test]
fn an_id_is_used_up_after_its_claim_has_ended() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let released = found(test.release_durable(ID, None));
    assert!(has_ended(&released, EndCause::Released));
    let repeated = found(test.release_durable(ID, None));
    assert!(has_ended(&repeated, EndCause::Released));
    let again = found(test.take_durable(request(sessions[0], ID, "a", 2)));
    assert!(has_ended(&again, EndCause::Released));
    assert!(!test.is_held("a"));
    assert_eq!(test.release_durable("unknown", None), DurableReply::Unknown);
}

#[test]
fn a_lease_expires_only_without_a_later_renewal() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let claim = test.table.durable_claim(&key(ID)).expect("it holds");
    let renewed = test.renew_durable(ID, 60_000).expect("it can be renewed");
    assert_eq!(renewed.number, RenewalNumber(2));
    test.expire_lease(claim, 1);
    assert!(test.is_held("a"));
    test.expire_lease(claim, 2);
    assert!(!test.is_held("a"));
    assert!(has_ended(&test.durable(ID), EndCause::LeaseExpired));
    assert_eq!(test.renew_durable(ID, 60_000), None);
}

#[test]
fn a_renewal_never_shortens_a_lease() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    // The leader did not know the last renewal when it chose 1 s.
    let renewed = test.renew_durable(ID, 1_000).expect("it can be renewed");
    assert_eq!(renewed.ttl_ms, 60_000);
    assert_eq!(test.durable(ID).ttl_ms, 60_000);
    let longer = test.renew_durable(ID, 90_000).expect("it can be renewed");
    assert_eq!(longer.ttl_ms, 90_000);
}

#[test]
fn a_grant_to_a_waiter_belongs_to_its_session_until_it_is_confirmed() {
    for is_confirmed in [false, true] {
        let (mut test, sessions) = TestTable::with_sessions(2);
        let (holder, _) = test.granted(sessions[0], &[("a", X)], TRY);
        let waiting = found(test.take_durable(request(sessions[1], ID, "a", 1)));
        assert!(matches!(waiting.stage, DurableStage::Waiting { .. }));
        assert_eq!(test.release(holder, EndCause::Released).len(), 1);
        assert_eq!(test.durable(ID).number, RenewalNumber(0));
        if is_confirmed {
            test.renew_durable(ID, 0).expect("it can be confirmed");
        }
        assert!(test.expire(sessions[1], 0).0);
        assert_eq!(test.is_held("a"), is_confirmed);
    }
}

#[test]
fn giving_back_a_grant_ends_only_what_the_same_request_made() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    test.release_durable(ID, Some(2));
    assert!(test.is_held("a"), "another attempt made the claim");
    test.renew_durable(ID, 60_000)
        .expect("an app knows the claim");
    test.release_durable(ID, Some(1));
    assert!(test.is_held("a"), "an app has renewed the claim");
    let (mut test, sessions) = TestTable::with_sessions(1);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    test.release_durable(ID, Some(1));
    assert!(!test.is_held("a"));
}

#[test]
fn an_id_that_was_given_back_can_be_used_again_at_once() {
    for waits in [false, true] {
        let (mut test, sessions) = TestTable::with_sessions(2);
        let holder = waits.then(|| test.granted(sessions[0], &[("a", X)], TRY).0);
        let take = |attempt| Take {
            min_hold_ms: 3_600_000,
            ..request(sessions[1], ID, "a", attempt)
        };
        found(test.take_durable(take(1)));
        holder.map(|holder| test.release(holder, EndCause::Released));
        let given_back = found(test.release_durable(ID, Some(1)));
        assert!(has_ended(&given_back, EndCause::Released), "{given_back:?}");
        // No app knew of the claim, so no minimum hold has begun.
        let again = found(test.take_durable(take(2)));
        assert!(matches!(again.stage, DurableStage::Holding { .. }));
    }
}

#[test]
fn no_late_request_can_take_a_claim_after_its_release() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    test.release_durable(ID, Some(1)); // its app has left
    test.release_durable(ID, None);
    let late = found(test.take_durable(request(sessions[0], ID, "a", 2)));
    assert!(has_ended(&late, EndCause::Released));
    assert!(!test.is_held("a"));
}

#[test]
fn a_table_can_be_loaded_while_the_id_of_a_claim_in_its_minimum_hold_is_in_use_again() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    let take = Take {
        min_hold_ms: 3_600_000,
        ..request(sessions[1], ID, "a", 1)
    };
    found(test.take_durable(take));
    found(test.release_durable(ID, None));
    // Ended ids are forgotten after a while.
    let up_to = test.table.counters().revision;
    test.apply(Command::TrimHistory { up_to });
    found(test.take_durable(request(sessions[0], ID, "b", 2)));
    assert!(test.is_held("a") && test.is_held("b"));
    let loaded = sidelock_table::Table::load(test.table.objects());
    assert_eq!(loaded.as_ref(), Ok(&test.table));
}

#[test]
fn a_revoked_claim_keeps_its_promised_time_and_gets_no_more() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let claim = test.table.durable_claim(&key(ID)).expect("it holds");
    let request_break = |force| {
        Command::Break(BreakLock {
            lock: name("a"),
            reason: "maintenance".into(),
            force,
            operator: "ann".into(),
        })
    };
    let (reply, effects) = test.apply(request_break(false));
    assert_eq!(reply, Reply::Broken(BreakReply::Requested));
    assert!(effects.contains(&Effect::DurableChanged(claim)));
    assert!(test.is_held("a"));
    assert_eq!(test.renew_durable(ID, 60_000), None);
    let revoked = test.durable(ID);
    let is_ending = matches!(revoked.stage, DurableStage::Holding { ending, .. } if ending == Some(EndCause::Broken));
    assert!(is_ending, "{revoked:?}");
    test.expire_lease(claim, 1);
    assert!(has_ended(&test.durable(ID), EndCause::Broken));
    // With force, the lock is free at once.
    found(test.take_durable(request(sessions[0], "another-claim-id", "a", 2)));
    test.apply(request_break(true));
    assert!(!test.is_held("a"));
}

#[test]
fn a_minimum_hold_outlives_the_claim_and_its_sidecar() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let take = Take {
        min_hold_ms: 3_600_000,
        ..request(sessions[0], ID, "a", 1)
    };
    found(test.take_durable(take));
    let claim = test.table.durable_claim(&key(ID)).expect("it holds");
    let released = found(test.release_durable(ID, None));
    assert!(has_ended(&released, EndCause::Released));
    assert!(test.expire(sessions[0], 0).0);
    assert!(test.is_held("a"));
    let timer = test.table.lease_timer(claim).expect("the lock is closed");
    assert_eq!(timer.ttl_ms, 3_600_000);
    test.expire_lease(claim, 1);
    assert!(test.is_held("a"), "the timer of the lease has no effect");
    test.expire_lease(claim, timer.number.0);
    assert!(!test.is_held("a"));
}

#[test]
fn the_logged_clock_gives_a_least_age_of_leases() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    found(test.take_durable(request(sessions[0], ID, "a", 1)));
    let claim = test.table.durable_claim(&key(ID)).expect("it holds");
    let age = |test: &TestTable| {
        let timer = test.table.lease_timer(claim);
        timer.expect("it holds").logged_age_ms
    };
    for (step, expected) in [(1, 0), (2, 60_000), (3, 120_000)] {
        let since = test.table.counters().clock_revision;
        let advance = |ms| Command::AdvanceClock { since, ms };
        test.apply(advance(CLOCK_STEP_MS * 2));
        assert_eq!(age(&test), expected, "after {step} steps");
        test.apply(advance(CLOCK_STEP_MS)); // another leader has logged the same time
        assert_eq!(age(&test), expected);
    }
    test.renew_durable(ID, 0).expect("it can be renewed");
    assert_eq!(age(&test), 0);
}

#[test]
fn a_refused_waiter_reports_why() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    let (_, _) = test.granted(sessions[0], &[("a", X)], owned("one"));
    let mut both = request(sessions[1], ID, "b", 1);
    found(test.take_durable(both.clone()));
    both.acquire.info = ClaimInfo {
        owner: OwnerId::parse("two").expect("valid"),
        ..ClaimInfo::new(id("second-claim-of-two"))
    };
    both.acquire.locks[0].name = name("a");
    both.attempt = 2;
    let waiting = found(test.take_durable(both));
    let DurableStage::Waiting { blocked_by, .. } = waiting.stage else {
        panic!("it waits");
    };
    assert_eq!(blocked_by.map(|by| by.identity), Some("pod-1".into()));
}

#[test]
fn consent_needs_enough_votes_of_others() {
    let (mut test, sessions) = TestTable::with_sessions(2);
    let policy = Policy {
        consent: Some(ConsentRule {
            validators: vec!["pod-1".into(), "ops/*".into()],
            needed: 2,
            within_ms: 60_000,
        }),
        ..Policy::default()
    };
    test.policy("a", policy);
    let refused = test.refused(sessions[0], &[("a", X)], TRY);
    assert!(matches!(refused, Refusal::Invalid(_)), "{refused:?}");
    let claim = found(test.take_durable(request(sessions[0], ID, "a", 1)));
    assert!(matches!(claim.stage, DurableStage::AwaitingConsent { .. }));
    let mut vote = |identity: &str, approves| {
        let vote = ConsentVote {
            claim_id: claim.claim.info.claim_id.clone(),
            identity: identity.into(),
            approves,
            reason: "no backup".into(),
        };
        match test.durable_reply(Command::Vote(vote)) {
            DurableReply::Voted(reply) => (reply, test.is_held("a")),
            other => panic!("unexpected reply: {other:?}"),
        }
    };
    assert_eq!(vote("pod-1", true), (VoteReply::OwnClaim, false));
    assert_eq!(vote("pod-2", true), (VoteReply::NotValidator, false));
    assert_eq!(vote("ops/ann", true), (VoteReply::Counted, false));
    assert_eq!(vote("ops/ann", true), (VoteReply::AlreadyVoted, false));
    assert_eq!(vote("ops/bob", true), (VoteReply::Counted, true));
    assert_eq!(vote("ops/eve", false), (VoteReply::UnknownClaim, true));
    let other = "another-claim-id";
    let denied = found(test.take_durable(request(sessions[0], other, "a", 2)));
    let loaded = sidelock_table::Table::load(test.table.objects()).expect("valid objects");
    assert_eq!(loaded, test.table);
    test.apply(Command::Vote(ConsentVote {
        claim_id: denied.claim.info.claim_id,
        identity: "ops/eve".into(),
        approves: false,
        reason: "no backup".into(),
    }));
    let DurableStage::Ended { refusal, .. } = test.durable(other).stage else {
        panic!("it was denied");
    };
    let (by, reason) = ("ops/eve".into(), "no backup".into());
    assert_eq!(refusal, Some(Refusal::ConsentDenied { by, reason }));
}

#[test]
fn too_many_claims_that_await_consent_exceed_a_quota() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    test.require_consent("a");
    for attempt in 1..=CONSENTS_MAX {
        let claim_id = format!("claim-number-{attempt}");
        let take = request(sessions[0], &claim_id, "a", attempt.into());
        found(test.take_durable(take));
    }
    let refused = test.take_durable(request(sessions[0], ID, "a", 0));
    let refusal = Refusal::TooManyConsents {
        lock: name("a"),
        consents_max: CONSENTS_MAX,
    };
    assert_eq!(refused, DurableReply::Refused(refusal));
}

#[test]
fn a_claim_is_put_to_one_group_of_validators() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    for (prefix, validator) in [("weak/", "pod-2"), ("strong/", "ops/ann")] {
        let policy = Policy {
            consent: Some(ConsentRule {
                validators: vec![validator.into()],
                needed: 1,
                within_ms: 60_000,
            }),
            ..Policy::default()
        };
        test.apply(Command::SetPolicy {
            prefix: prefix.into(),
            policy: Some(policy),
        });
    }
    let mut both = request(sessions[0], ID, "weak/1", 1);
    let mut second = both.acquire.locks[0].clone();
    second.name = name("strong/1");
    both.acquire.locks.push(second);
    let refused = test.take_durable(both);
    assert!(
        matches!(refused, DurableReply::Refused(Refusal::Invalid(_))),
        "{refused:?}"
    );
}

#[test]
fn an_unused_claim_ends_without_its_minimum_hold_from_table_version_3_on() {
    for (version, attempt) in [(2, None), (2, Some(1)), (3, None), (3, Some(1))] {
        let (mut test, sessions) = TestTable::with_sessions(1);
        test.apply(Command::SetTableVersion(version));
        let give_up = |test: &mut TestTable, claim_id, attempt| {
            test.apply(Command::ReleaseDurable(DurableRelease {
                team: Team::default(),
                id: id(claim_id),
                attempt,
                cause: EndCause::Released,
                is_unused: true,
                checked_claim: None,
            }));
        };
        for (claim_id, lock) in [(ID, "a"), ("worked", "b")] {
            let min_hold_ms = 3_600_000;
            test.take_durable(Take {
                min_hold_ms,
                ..request(sessions[0], claim_id, lock, 1)
            });
            test.renew_durable(claim_id, 60_000).expect("it holds");
        }
        give_up(&mut test, ID, Some(2));
        assert!(test.is_held("a"), "another request has made the claim");
        give_up(&mut test, ID, attempt);
        assert_eq!(test.is_held("a"), version < 3, "{version} {attempt:?}");
        test.take_durable(request(sessions[0], ID, "c", 3));
        assert!(!test.is_held("c"), "the id is used up");

        test.release_durable("worked", None);
        give_up(&mut test, "worked", attempt);
        assert!(test.is_held("b"), "a minimum hold that has begun stays");
    }
}
