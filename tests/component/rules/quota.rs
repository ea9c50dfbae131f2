//! The table's quota in bytes.

use sidelock_table::Table;
use sidelock_table::claim::EndCause;
use sidelock_table::command::*;
use sidelock_table::id::*;
use sidelock_table::reply::*;

use super::durable_claims::{id, request};
use super::keys::{take, transaction};
use super::test_table::*;

const QUOTA: u64 = 64 << 10;

fn with_quota(sessions: u128) -> (TestTable, Vec<SessionId>) {
    let (mut test, sessions) = TestTable::with_sessions(sessions);
    test.apply(Command::SetTableVersion(3));
    test.apply(Command::SetQuota { bytes: QUOTA });
    (test, sessions)
}

/// Claims new locks until the quota refuses one.
fn fill(test: &mut TestTable, session: SessionId) -> Vec<ClaimRef> {
    let mut claims = Vec::new();
    while claims.len() < 200 {
        let lock = format!("leak/{}", test.log.len());
        match test.take(session, &[(&lock, X)], TRY) {
            (claim, OperationReply::Granted(_)) => claims.push(claim),
            (_, OperationReply::Refused(Refusal::TableFull { .. })) => return claims,
            other => panic!("{other:?}"),
        }
    }
    panic!("no claim was refused");
}

fn assert_full(refusal: &impl std::fmt::Debug) {
    assert!(format!("{refusal:?}").contains("TableFull"), "{refusal:?}");
}

#[test]
fn a_full_table_refuses_new_claims_of_every_kind() {
    let (mut test, sessions) = with_quota(2);
    let session = sessions[0];
    test.granted(sessions[1], &[("held/by-another", X)], TRY);
    fill(&mut test, session);
    let before = test.table.usage(1).claim_bytes;
    for mode in [X, S, permits(1, 2)] {
        assert_full(&test.refused(session, &[("a-further-lock", mode)], TRY));
    }
    assert_full(&test.refused(session, &[("held/by-another", X)], WAIT));
    assert_full(&test.refused(session, &[("a", X), ("b", X)], WAIT));
    assert_full(&test.delegate(session, "a-further-lock"));
    assert_full(&test.take_durable(request(session, "durable", "a", 1)));
    let key = [take(session, "key", "a", "1")];
    assert_full(&test.transact(transaction(session, &[("a", Revision(0))], &key)));
    assert_eq!(test.table.usage(1).claim_bytes, before);
    assert_eq!(Table::load(test.table.objects()).unwrap(), test.table);
}

#[test]
fn a_full_table_renews_releases_and_breaks() {
    let (mut test, sessions) = with_quota(1);
    let session = sessions[0];
    assert!(test.set_key(session, "key", "a", "1"));
    let claims = fill(&mut test, session);
    test.apply(Command::SetQuota { bytes: QUOTA / 2 });
    assert!(test.set_key(session, "key", "a", "1"), "a resend");
    let renewal = [Change::Renew {
        id: id("key"),
        ttl_ms: 5,
    }];
    let reply = test.transact(transaction(session, &[("a", test.version("a"))], &renewal));
    assert!(reply.unwrap().is_applied);
    test.apply(Command::Break(BreakLock {
        lock: name("a"),
        reason: "full".into(),
        force: true,
        operator: "ops".into(),
    }));
    for claim in claims {
        test.release(claim, EndCause::Released);
    }
    assert_eq!(test.table.usage(1).claim_bytes, 0);
    test.granted(session, &[("b", X)], TRY);
}

#[test]
fn one_identity_cannot_use_the_whole_quota() {
    let (mut test, sessions) = with_quota(3);
    let counts: Vec<_> = sessions
        .iter()
        .map(|it| fill(&mut test, *it).len())
        .collect();
    assert!(counts[0] > counts[1] && counts[2] > 0, "{counts:?}");
    let usage = test.table.usage(1);
    let (identity, largest) = &usage.identities[0];
    assert_eq!((&**identity, largest.claims as usize), ("pod-1", counts[0]));
    assert!((QUOTA * 3 / 4..=QUOTA * 4 / 5).contains(&largest.bytes));
    assert!(usage.claim_bytes <= QUOTA);
}

#[test]
fn values_count_against_the_quota() {
    let (mut test, sessions) = with_quota(1);
    let claims = fill(&mut test, sessions[0]);
    let mut publish = |claim: &ClaimRef, bytes| {
        let (claim, value) = (claim.seq, "v".repeat(bytes).into());
        test.operate(sessions[0], Operation::SetValue { claim, value })
            .0
    };
    let is_refused = |reply| matches!(reply, OperationReply::Refused(Refusal::TableFull { .. }));
    let refused = claims.iter().position(|it| is_refused(publish(it, 1_000)));
    assert!(refused > Some(0), "{refused:?}");
    assert!(
        !is_refused(publish(&claims[0], 1_000)),
        "no longer than the last"
    );
    assert!(test.table.usage(1).claim_bytes <= QUOTA);
}

#[test]
fn history_and_ended_ids_stay_within_their_bytes() {
    let (mut test, sessions) = with_quota(1);
    for number in 0..300 {
        let claim_id = format!("c{number}");
        test.take_durable(request(sessions[0], &claim_id, &"n".repeat(200), 1));
        test.release_durable(&claim_id, None);
    }
    let usage = test.table.usage(1);
    assert!(
        (QUOTA..=QUOTA * 9 / 8).contains(&usage.history_bytes),
        "{usage:?}"
    );
    assert!(
        (QUOTA / 5..=QUOTA / 4).contains(&usage.ended_id_bytes),
        "{usage:?}"
    );
    test.take_durable(request(sessions[0], "c299", &"n".repeat(200), 2));
    assert_eq!(
        test.table.usage(1).claim_bytes,
        0,
        "the newest id is used up"
    );
    fill(&mut test, sessions[0]);
    let usage = test.table.usage(1);
    assert!(
        usage.claim_bytes + usage.history_bytes <= QUOTA * 9 / 8,
        "{usage:?}"
    );
}

#[test]
fn a_table_of_an_earlier_version_has_no_quota() {
    let (mut test, sessions) = TestTable::with_sessions(1);
    test.apply(Command::SetTableVersion(2));
    test.apply(Command::SetQuota { bytes: 1 });
    test.granted(sessions[0], &[("a", X)], TRY);
    assert_eq!(test.table.quota_bytes(), None);
}
