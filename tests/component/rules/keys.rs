//! Transactions of Redis clients: a client decides by what it has read, so nothing may have changed since.

use sidelock_table::claim::Mode;
use sidelock_table::command::*;
use sidelock_table::command::{Change, Compare};
use sidelock_table::durable::key_view::{KeyHolder, KeysReply};
use sidelock_table::id::*;
use sidelock_table::reply::*;

use super::durable_claims::{id, request};
use super::test_table::*;

/// A transaction that expects these versions.
pub fn transaction(
    session: SessionId,
    versions: &[(&str, Revision)],
    changes: &[Change],
) -> Command {
    let compares = versions
        .iter()
        .map(|(lock, version)| Compare::new(name(lock), *version));
    Command::Transact(Box::new(Transaction {
        session,
        attempt: 7,
        compares: compares.collect(),
        changes: changes.to_vec(),
    }))
}

pub fn take(session: SessionId, claim_id: &str, lock: &str, value: &str) -> Change {
    let mut take = request(session, claim_id, lock, 7);
    take.acquire.wait = false;
    take.acquire.value = Some(value.into());
    Change::Take(Box::new(take))
}

impl TestTable {
    pub fn transact(&mut self, command: Command) -> Result<KeysReply, Refusal> {
        match self.apply(command).0 {
            Reply::Durable(reply) => match *reply {
                DurableReply::Keys(reply) => Ok(reply),
                DurableReply::Refused(refusal) => Err(refusal),
                other => panic!("unexpected reply: {other:?}"),
            },
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    /// `SET lock value NX`, as a client sends it that has found the lock free.
    pub fn set_key(&mut self, session: SessionId, claim_id: &str, lock: &str, value: &str) -> bool {
        let change = take(session, claim_id, lock, value);
        let reply = self.transact(transaction(session, &[(lock, Revision(0))], &[change]));
        reply.expect("not refused").is_applied
    }

    pub fn version(&self, lock: &str) -> Revision {
        self.table.key_view(&name(lock)).version
    }

    pub fn key_holder(&self, lock: &str) -> KeyHolder {
        let key = self.table.key_view(&name(lock));
        key.holder.expect("somebody holds the lock")
    }
}

#[test]
fn a_transaction_has_no_effect_if_anything_that_was_read_has_changed() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    assert!(test.set_key(session, "a-claim", "a", "1"));
    assert!(!test.set_key(session, "b-claim", "a", "2"), "it is held");
    let version = test.version("a");

    // Another key has appeared, and the client releases the first one only because there was none.
    assert!(test.set_key(session, "c-claim", "c", "3"));
    let release = [Change::Release { id: id("a-claim") }];
    let versions = [("a", version), ("c", Revision(0))];
    let reply = test.transact(transaction(session, &versions, &release));
    assert!(!reply.expect("not refused").is_applied);
    assert!(test.is_held("a"));

    // A renewal is a change, too.
    let renew = [Change::Renew {
        id: id("a-claim"),
        ttl_ms: 1,
    }];
    let reply = test.transact(transaction(session, &[("a", version)], &renew));
    assert!(reply.expect("not refused").is_applied);
    assert_eq!(test.key_holder("a").left_ms, 1, "a lease can be shortened");
    let reply = test.transact(transaction(session, &[("a", version)], &release));
    assert!(!reply.expect("not refused").is_applied);
}

#[test]
fn a_resent_transaction_is_applied_once() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    assert!(test.set_key(session, "a-claim", "a", "1"));
    assert!(test.set_key(session, "a-claim", "a", "1"), "a resend");
    let version = test.version("a");
    let release = [Change::Release { id: id("a-claim") }];
    let command = transaction(session, &[("a", version)], &release);
    assert!(test.transact(command.clone()).expect("valid").is_applied);
    assert!(test.set_key(session, "b-claim", "a", "2"));
    assert!(test.transact(command).expect("valid").is_applied);
    assert_eq!(test.key_holder("a").id, Some(id("b-claim")));
}

#[test]
fn all_changes_of_a_transaction_are_applied_or_none() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    let policy = Policy {
        claims_max: Some(0),
        ..Policy::default()
    };
    test.policy("full/", policy);
    let changes = [
        take(session, "a-claim", "a", "1"),
        take(session, "b-claim", "full/b", "1"),
    ];
    let versions = [("a", Revision(0)), ("full/b", Revision(0))];
    let reply = test.transact(transaction(session, &versions, &changes));
    assert!(
        matches!(reply, Err(Refusal::TooManyClaims { .. })),
        "{reply:?}"
    );
    assert!(!test.is_held("a"));

    // Each of these changes is possible alone.
    let policy = Policy {
        claims_max: Some(1),
        ..Policy::default()
    };
    test.policy("one/", policy);
    for [first, second] in [
        [("a-claim", "one/a"), ("b-claim", "one/b")],
        [("a-claim", "a"), ("a-claim", "b")],
        [("a-claim", "a"), ("b-claim", "a")],
    ] {
        let changes = [first, second].map(|(claim, lock)| take(session, claim, lock, "1"));
        let versions = [first.1, second.1].map(|lock| (lock, Revision(0)));
        let reply = test.transact(transaction(session, &versions, &changes));
        assert!(matches!(reply, Err(Refusal::Invalid(_))), "{reply:?}");
        assert!(!test.is_held(first.1) && !test.is_held(second.1));
    }
}

#[test]
fn a_client_can_replace_its_value_and_gets_a_new_token() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    assert!(test.set_key(session, "a-claim", "a", "1"));
    let before = test.key_holder("a").token;
    let changes = [
        Change::Release { id: id("a-claim") },
        take(session, "b-claim", "a", "2"),
    ];
    let versions = [("a", test.version("a"))];
    let reply = test.transact(transaction(session, &versions, &changes));
    assert!(reply.expect("not refused").is_applied);
    let after = test.key_holder("a");
    assert_eq!(after.value.as_deref(), Some("2"));
    assert!(after.token > before);
}

#[test]
fn a_transaction_cannot_change_claims_of_other_apps() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    test.take_durable(request(session, "an-app", "a", 1));
    assert_eq!(test.key_holder("a").id, None);
    assert!(test.set_key(session, "b-claim", "b", "1"));
    for (claim, lock) in [("an-app", "a"), ("b-claim", "a")] {
        let release = [Change::Release { id: id(claim) }];
        let versions = [(lock, test.version(lock))];
        let reply = test.transact(transaction(session, &versions, &release));
        assert!(matches!(reply, Err(Refusal::Invalid(_))), "{reply:?}");
    }
    assert!(test.is_held("a") && test.is_held("b"));
}

#[test]
fn a_transaction_cannot_use_the_id_of_a_claim_that_awaits_consent() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    test.require_consent("a");
    test.take_durable(request(session, "a-claim", "a", 1));
    let command = transaction(
        session,
        &[("b", Revision(0))],
        &[take(session, "a-claim", "b", "1")],
    );
    let reply = test.transact(command);
    assert!(matches!(reply, Err(Refusal::Invalid(_))), "{reply:?}");
    assert!(!test.is_held("b"));
}

#[test]
fn a_value_that_the_holder_before_had_is_marked() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    for (claim, value, is_reused) in [
        ("a-1", "host", false),
        ("a-2", "host", true),
        ("a-3", "other", false),
        ("a-4", "host", false),
    ] {
        assert!(test.set_key(session, claim, "a", value));
        assert_eq!(test.key_holder("a").is_value_reused, is_reused, "{claim}");
        test.release_durable(claim, None);
    }
}

#[test]
fn clients_of_a_restored_cluster_lose_their_locks() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    assert!(test.set_key(session, "a-claim", "a", "1"));
    test.restore(0);
    let holder = test.key_holder("a");
    assert_eq!((holder.id, holder.value), (None, None));
}

#[test]
fn a_replaced_value_keeps_the_claim_and_gets_one_new_token() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    assert!(test.set_key(session, "a-claim", "a", "1"));
    test.queued(session, &[("a", Mode::Exclusive)], WAIT);
    let before = test.key_holder("a").token.get();
    let replace = Command::Transact(Box::new(Transaction {
        session,
        attempt: 8,
        compares: vec![Compare::new(name("a"), test.version("a"))],
        changes: vec![Change::Replace {
            id: id("a-claim"),
            value: "2".into(),
            keeps_token: false,
            ttl_ms: 500,
        }],
    }));
    assert!(!test.key_holder("a").is_replaceable);
    assert!(
        test.transact(replace.clone()).is_err(),
        "not before the upgrade"
    );

    test.apply(Command::SetTableVersion(2));
    for _resend in 0..2 {
        assert!(test.transact(replace.clone()).expect("valid").is_applied);
        let after = test.key_holder("a");
        assert_eq!(
            (after.id, after.value),
            (Some(id("a-claim")), Some("2".into()))
        );
        assert_eq!((after.token.get(), after.left_ms), (before + 1, 500));
    }
    assert_eq!(test.verify("a", before), (false, false));
    assert_eq!(test.verify("a", before + 1), (true, true));
}

#[test]
fn a_resent_entry_is_recognised_after_a_renewal_and_keeps_the_token() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    test.apply(Command::SetTableVersion(2));
    assert!(test.set_key(session, "a-claim", "a", "once"));
    let token = test.key_holder("a").token;
    let enter = Command::Transact(Box::new(Transaction {
        session,
        attempt: 8,
        compares: vec![Compare::new(name("a"), test.version("a"))],
        changes: vec![Change::Replace {
            id: id("a-claim"),
            value: "twice".into(),
            ttl_ms: 500,
            keeps_token: true,
        }],
    }));
    assert!(test.transact(enter.clone()).unwrap().is_applied);
    let renew = [Change::Renew {
        id: id("a-claim"),
        ttl_ms: 900,
    }];
    let renew = transaction(session, &[("a", test.version("a"))], &renew);
    assert!(test.transact(renew).unwrap().is_applied);
    assert!(test.transact(enter).unwrap().is_applied);
    let after = test.key_holder("a");
    assert_eq!(
        (after.token, after.value, after.left_ms),
        (token, Some("twice".into()), 900)
    );
}

#[test]
fn a_key_that_was_taken_and_released_has_changed_from_version_2_on() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    let session = sessions[0];
    let watched = Compare {
        newest_token: Some(test.table.key_view(&name("a")).newest_token),
        ..Compare::new(name("a"), Revision(0))
    };
    let check = Command::Transact(Box::new(Transaction {
        session,
        attempt: 8,
        compares: vec![watched],
        changes: Vec::new(),
    }));
    assert!(test.set_key(session, "a-claim", "a", "1"));
    let release = [Change::Release { id: id("a-claim") }];
    test.apply(transaction(session, &[("a", test.version("a"))], &release));
    assert!(test.transact(check.clone()).unwrap().is_applied);
    test.apply(Command::SetTableVersion(2));
    assert!(!test.transact(check).unwrap().is_applied);
}
