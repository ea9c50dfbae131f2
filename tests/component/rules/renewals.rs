//! What a renewal of a durable claim changes besides the end of its lease.

use sidelock_table::command::*;
use sidelock_table::id::*;
use sidelock_table::version::{Feature, NEWEST};

use super::durable_claims::{ID, key, request};
use super::test_table::*;

/// A table whose claim `ID` waits for the lock `a`, behind the claim `first`.
fn with_waiter(version: u32) -> TestTable {
    let (mut test, sessions) = TestTable::with_sessions(1);
    test.apply(Command::SetTableVersion(version));
    test.take_durable(request(sessions[0], "first", "a", 1));
    test.take_durable(Take {
        hold_max_ms: Some(100_000),
        ..request(sessions[0], ID, "a", 2)
    });
    test
}

fn renew(test: &mut TestTable, change: impl FnOnce(&mut LeaseRenewal)) {
    let mut renewal = LeaseRenewal {
        claim: test.table.durable_claim(&key(ID)).expect("it is live"),
        ttl_ms: 0,
        based_on: RenewalNumber(0),
        value: None,
        is_last: false,
        requested_ttl_ms: None,
        is_confirmation: false,
    };
    change(&mut renewal);
    test.apply(Command::RenewLeases(vec![renewal]));
}

#[test]
fn repeated_confirmations_do_not_prevent_a_give_back() {
    let before = Feature::RepeatedConfirmations.since() - 1;
    for (version, confirmations, is_given_back) in [
        (NEWEST, &[true, true, true][..], true),
        (NEWEST, &[false, true], true),
        (NEWEST, &[true, false], false),
        (NEWEST, &[true, true, false, true], false),
        (before, &[true], true),
        (before, &[true, true], false),
    ] {
        let mut test = with_waiter(version);
        test.release_durable("first", None);
        for is_confirmation in confirmations {
            renew(&mut test, |it| it.is_confirmation = *is_confirmation);
        }
        test.check_whole();
        test.release_durable(ID, Some(2));
        assert_eq!(
            !test.is_held("a"),
            is_given_back,
            "{version} {confirmations:?}"
        );
    }
}

#[test]
fn a_waiter_is_granted_with_the_terms_of_its_last_renewal() {
    for (version, requested_ms, ttl_ms, value) in [
        (NEWEST, 5_000, 5_000, Some("new")),
        (NEWEST, 200_000, 100_000, Some("new")),
        (Feature::RenewedTerms.since() - 1, 5_000, 60_000, None),
    ] {
        let mut test = with_waiter(version);
        renew(&mut test, |it| it.requested_ttl_ms = Some(requested_ms));
        renew(&mut test, |it| it.value = Some("new".into()));
        test.check_whole();
        test.release_durable("first", None);
        let claim = test.durable(ID);
        assert_eq!((claim.ttl_ms, claim.value.as_deref()), (ttl_ms, value));
        assert_eq!(claim.number, RenewalNumber(0), "the grant is unconfirmed");
    }
}

#[test]
fn a_claim_that_awaits_consent_takes_the_terms_of_a_renewal() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    test.apply(Command::SetTableVersion(NEWEST));
    test.require_consent("");
    test.take_durable(request(sessions[0], ID, "a", 1));
    renew(&mut test, |it| {
        (it.requested_ttl_ms, it.value) = (Some(5_000), Some("new".into()));
    });
    test.check_whole();
    let claim = test.durable(ID);
    assert_eq!((claim.ttl_ms, claim.value.as_deref()), (5_000, Some("new")));
}

#[test]
fn a_shorter_lease_is_remembered_while_the_longer_one_runs() {
    for (version, default_ms) in [(NEWEST, 1_000), (Feature::RenewedTerms.since() - 1, 60_000)] {
        let mut test = with_waiter(version);
        test.release_durable("first", None);
        renew(&mut test, |it| it.requested_ttl_ms = Some(1_000));
        renew(&mut test, |_| {});
        test.check_whole();
        let claim = test.table.durable_claim(&key(ID)).expect("it is live");
        let lease = test.table.lease(claim).expect("it is durable");
        assert_eq!((lease.ttl_ms, lease.default_ttl_ms()), (60_000, default_ms));
    }
}
