//! All policies are replaced at once, or in steps that leave no lock between its old and its new policy.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use sidelock_table::apply::policy_set::{POLICIES_MAX, check, single_changes};
use sidelock_table::command::{Command, Policy, PolicySet};
use sidelock_table::reply::{PolicyError, Reply};

use super::test_table::*;

const PREFIXES: [&str; 8] = ["", "a/", "a/a/", "a/a/a/", "a/b/", "b/", "c/", "d/"];

/// Each policy has an owner of its own.
fn random_set(random: &mut StdRng) -> PolicySet {
    let policies = (0..random.random_range(0..7)).map(|_| {
        let prefix = *PREFIXES.choose(random).expect("a valid value");
        let after = (*PREFIXES[1..].choose(random).expect("a valid value")).into();
        let policy = Policy {
            owner: format!("{prefix}{}", random.random_range(0..2)).into(),
            after: Vec::from_iter(random.random_bool(0.5).then_some(after)),
            ..Policy::default()
        };
        (prefix.into(), policy)
    });
    policies.collect()
}

fn table_with(policies: &PolicySet) -> TestTable {
    let mut test = TestTable::default();
    test.apply(Command::ReplacePolicies(policies.clone()));
    test
}

#[test]
fn a_set_is_refused_exactly_if_one_of_its_policies_would_be() {
    for seed in 0..2_000 {
        let policies = random_set(&mut StdRng::seed_from_u64(seed));
        let mut test = TestTable::default();
        for (prefix, policy) in &policies {
            test.policy(prefix, policy.clone());
        }
        assert_eq!(
            check(&policies).is_ok(),
            test.table.policies().eq(&policies),
            "{policies:?}"
        );
    }
}

#[test]
fn single_changes_keep_each_lock_under_its_old_or_its_new_policy() {
    let random = &mut StdRng::seed_from_u64(1);
    let sets = std::iter::repeat_with(|| random_set(random));
    let sets: Vec<_> = sets.filter(|it| check(it).is_ok()).take(2_000).collect();
    for (current, wanted) in sets.iter().zip(&sets[1..]) {
        let (mut test, old, mut new) = (
            table_with(current),
            table_with(current),
            table_with(current),
        );
        new.apply(Command::ReplacePolicies(wanted.clone()));
        assert!(new.table.policies().eq(wanted));
        for (prefix, policy) in single_changes(current, wanted).unwrap() {
            let (reply, _) = test.apply(Command::SetPolicy { prefix, policy });
            assert_eq!(reply, Reply::PolicySet(Ok(())), "{current:?} {wanted:?}");
            for lock in PREFIXES.map(|prefix| name(&format!("{prefix}x"))) {
                let [now, old, new] = [&test, &old, &new]
                    .map(|it| it.table.policy_of(&lock).map(|(_, it)| &it.owner));
                assert!(now == old || now == new, "{lock}: {current:?} {wanted:?}");
            }
        }
        assert!(test.table.policies().eq(wanted));
    }
}

#[test]
fn a_replacement_serves_waiters_by_the_new_set_only() {
    let limited = |prefix: &str, limit| {
        let policy = Policy {
            semaphore_limit: Some(limit),
            ..Policy::default()
        };
        (prefix.into(), policy)
    };
    let mut test = table_with(&[limited("", 9), limited("a/a/", 1)].into());
    let session = test.open(1);
    test.granted(session, &[("a/a/x", permits(1, 1))], TRY);
    let waiter = test.queued(session, &[("a/a/x", permits(1, 1))], WAIT);
    for (limit, granted) in [(1, vec![]), (2, vec![waiter])] {
        let wanted = [limited("", 9), limited("a/", limit)].into();
        let (_, effects) = test.apply(Command::ReplacePolicies(wanted));
        assert_eq!(grants(&effects), granted);
    }
}

#[test]
fn limits_are_found_before_anything_changes() {
    let many = |start: &str, count: usize| -> PolicySet {
        (0..count)
            .map(|it| (format!("{start}{it}").into(), Policy::default()))
            .collect()
    };
    let full = many("a", POLICIES_MAX);
    assert_eq!(check(&full), Ok(()));
    assert_eq!(
        check(&many("a", POLICIES_MAX + 1)),
        Err(PolicyError::SetTooLong(POLICIES_MAX))
    );
    let long = check(&many(&"a".repeat(600), POLICIES_MAX));
    assert!(matches!(long, Err(PolicyError::TooLarge(_))));
    assert_eq!(
        single_changes(&full, &many("b", 1)),
        Err(PolicyError::NoRoomForBoth)
    );
}
