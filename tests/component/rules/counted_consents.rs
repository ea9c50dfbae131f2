//! A policy's `max_claims` counts the claims that await consent.

use sidelock_table::Table;
use sidelock_table::apply::restore::RestorePoint;
use sidelock_table::command::{Command, ConsentRule, ConsentVote, Policy};
use sidelock_table::id::{ClaimRef, SessionId};
use sidelock_table::reply::{DurableReply, Refusal};
use sidelock_table::version::{Feature, NEWEST};

use super::durable_claims::request;
use super::test_table::*;

/// Two sessions of different identities. Each may have two claims under `jobs/`, which need one vote.
fn table_of_version(version: u32) -> (TestTable, [SessionId; 2]) {
    let mut test = TestTable::default();
    test.apply(Command::SetTableVersion(version));
    let consent = ConsentRule {
        validators: vec!["ops/*".into()],
        needed: 1,
        within_ms: 60_000,
    };
    let policy = Policy {
        claims_max: Some(2),
        consent: Some(consent),
        ..Policy::default()
    };
    test.policy("jobs/", policy);
    let sessions = [test.open(1), test.open(2)];
    (test, sessions)
}

fn claim_id(number: u64) -> String {
    format!("{number:016x}")
}

/// Claims `jobs/NUMBER`. False if the quota refuses it.
fn admits(test: &mut TestTable, session: SessionId, number: u64) -> bool {
    let take = request(session, &claim_id(number), &format!("jobs/{number}"), 1);
    let DurableReply::Refused(refusal) = test.take_durable(take) else {
        return true;
    };
    let expected = Refusal::TooManyClaims {
        claims_max: 2,
        policy_prefix: "jobs/".into(),
    };
    assert_eq!(refusal, expected);
    false
}

fn oldest(test: &TestTable) -> ClaimRef {
    test.table.pending_consents().next().expect("one").claim
}

fn vote_on_oldest(test: &mut TestTable, approves: bool) {
    let oldest = test.table.pending_consents().next().expect("one").summary();
    test.apply(Command::Vote(ConsentVote {
        claim_id: oldest.info.claim_id,
        identity: "ops/1".into(),
        approves,
        reason: "".into(),
    }));
}

#[test]
fn claims_that_await_consent_fill_the_quota_of_their_identity() {
    let (mut test, [own, other]) = table_of_version(NEWEST);
    let admitted = [1, 2, 3].map(|number| admits(&mut test, own, number));
    assert_eq!(admitted, [true, true, false]);
    assert!(admits(&mut test, own, 2), "a repeated request is not new");
    assert!(admits(&mut test, other, 4));
    let loaded = Table::load(test.table.objects()).expect("valid objects");
    assert_eq!(loaded, test.table);
}

#[test]
fn a_claim_that_gets_its_consent_counts_once() {
    let (mut test, [own, _]) = table_of_version(NEWEST);
    assert!(admits(&mut test, own, 1) && admits(&mut test, own, 2));
    for lock in ["jobs/1", "jobs/2"] {
        vote_on_oldest(&mut test, true);
        assert!(test.is_held(lock));
        assert!(!admits(&mut test, own, 3));
    }
    test.release_durable(&claim_id(1), None);
    assert!(admits(&mut test, own, 3));
}

#[test]
fn a_claim_that_ends_without_consent_makes_room() {
    let ends: [fn(&mut TestTable); 5] = [
        |test| vote_on_oldest(test, false),
        |test| _ = test.release_durable(&claim_id(1), None),
        |test| {
            let claim = oldest(test);
            test.apply(Command::EndConsent { claim });
        },
        |test| {
            let session = oldest(test).session;
            test.expire(session, 0);
        },
        |test| {
            test.table.restore(&RestorePoint {
                predecessor: "lost".into(),
                floor: 1 << 41,
                clock_lead: 0,
                quarantine_ms: 0,
            });
        },
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let (mut test, [own, _]) = table_of_version(NEWEST);
        assert!(admits(&mut test, own, 1) && admits(&mut test, own, 2));
        end(&mut test);
        let own = test.open(1);
        assert!(admits(&mut test, own, 3), "end {number}");
    }
}

#[test]
fn claims_of_an_earlier_table_version_count_only_with_their_consent() {
    let (mut test, [own, _]) = table_of_version(Feature::CountedConsents.since() - 1);
    assert!((1..=3).all(|number| admits(&mut test, own, number)));
    test.apply(Command::SetTableVersion(NEWEST));
    (1..=3).for_each(|_| vote_on_oldest(&mut test, true));
    let held = ["jobs/1", "jobs/2", "jobs/3"].map(|lock| test.is_held(lock));
    assert_eq!(held, [true, true, false]);
}
