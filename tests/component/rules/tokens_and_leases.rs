//! Fencing tokens, sessions and their leases: the protocol rules F1 to F4 and L1 to L9.

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::id::*;
use sidelock_table::state::lock_table::{StoredKey, StoredObject};
use sidelock_table::{claim::*, command::*, effect::*, reply::*};

use crate::test_table::*;

#[test]
fn tokens_increase_across_locks_modes_and_expired_sessions() {
    let (mut test, s) = TestTable::with_sessions(2);
    let mut last = 0;
    for requests in [
        &[("a", X), ("b", S)][..],
        &[("a", X)],
        &[("p", permits(1, 2))],
        &[("a", S)],
    ] {
        let (claim, tokens) = test.granted(s[0], requests, TRY);
        for token in tokens {
            assert_eq!(token, last + 1, "all locks share one counter");
            last = token;
        }
        test.release(claim, EndCause::StreamClosed);
    }
    test.expire(s[0], 0);
    let loaded = Table::load(test.table.objects()).expect("a table");
    assert_eq!(loaded.counters().last_token, last);
    assert_eq!(test.granted(s[1], &[("a", X)], TRY).1, [last + 1]);
}

/// Takes and releases 10,001 locks, each with the token of its number. After that, `l1` is forgotten.
fn with_a_forgotten_lock() -> (TestTable, Vec<SessionId>) {
    let (mut test, s) = TestTable::with_sessions(1);
    for turn in 1..=10_001_u64 {
        let lock = format!("l{turn}");
        for (seq, operation) in [
            (turn * 2 - 1, acquire(turn, &[(&lock, X)], TRY)),
            (
                turn * 2,
                Operation::Release(Release {
                    claim: Seq(turn * 2 - 1),
                    cause: EndCause::Released,
                    waited_ms: 0,
                    held_ms: 0,
                    keeps_turn: false,
                }),
            ),
        ] {
            let mut operate = operate(s[0], seq, operation);
            operate.acked = Seq(seq - 1);
            test.table.apply(seq, &Command::Operate(operate));
        }
    }
    test.seqs.insert(s[0], 20_002);
    assert!(
        test.table.lock(&name("l1")).is_none(),
        "the oldest free lock is forgotten"
    );
    (test, s)
}

#[test]
fn a_token_of_a_deleted_lock_never_becomes_current_again() {
    let (mut test, s) = with_a_forgotten_lock();
    let (reader, tokens) = test.granted(s[0], &[("l1", S)], TRY);
    assert_eq!(
        test.verify("l1", 1),
        (false, false),
        "a shared claim was granted later"
    );
    assert_eq!(test.verify("l1", tokens[0]), (true, true));
    test.release(reader, EndCause::Released);
    assert_eq!(test.verify("l1", tokens[0]), (true, false));
    assert_eq!(test.verify("l1", 1), (false, false));
    test.table = Table::load(test.table.objects()).expect("a table");
    assert_eq!(
        test.verify("l1", 1),
        (false, false),
        "not current after a restart either"
    );
    assert_eq!(test.verify("l1", tokens[0]), (true, false));
}

#[test]
fn the_token_counter_continues_after_a_lock_is_deleted() {
    let (mut test, s) = with_a_forgotten_lock();
    assert_eq!(
        test.verify("l1", 1),
        (false, false),
        "no token of a forgotten lock is current"
    );
    assert_eq!(
        test.verify("l2", 2),
        (true, false),
        "the next lock is not forgotten"
    );
    assert_eq!(test.granted(s[0], &[("l1", X)], TRY).1, [10_002]);
}

#[test]
fn without_a_free_token_nothing_is_granted() {
    let (test, s) = TestTable::with_sessions(1);
    let mut objects: BTreeMap<_, _> = test.table.objects().collect();
    let mut counters = test.table.counters();
    counters.last_token = TOKEN_MAX - 1;
    objects.insert(StoredKey::Counters, StoredObject::Counters(counters));
    let table = Table::load(objects).expect("a table");
    let mut test = TestTable {
        table,
        ..TestTable::default()
    };
    assert!(matches!(
        test.refused(s[0], &[("a", X), ("b", X)], TRY),
        Refusal::Invalid(_)
    ));
    assert_eq!(test.granted(s[0], &[("a", X)], TRY).1, [TOKEN_MAX]);
    assert!(matches!(
        test.refused(s[0], &[("b", X)], TRY),
        Refusal::Invalid(_)
    ));
}

#[test]
fn verify_supports_exclusive_shared_and_semaphore_tokens() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (x, _) = test.granted(s[0], &[("a", X)], TRY);
    assert_eq!(test.verify("a", 1), (true, true));
    test.release(x, EndCause::Released);
    assert_eq!(
        test.verify("a", 1),
        (true, false),
        "no claim was granted later"
    );
    let (r1, _) = test.granted(s[0], &[("a", S)], TRY);
    let (r2, _) = test.granted(s[0], &[("a", S)], TRY);
    test.release(r1, EndCause::Released);
    assert_eq!(
        test.verify("a", 1),
        (false, false),
        "shared claims were granted later"
    );
    assert_eq!(
        test.verify("a", 2),
        (true, false),
        "another shared claim is compatible"
    );
    test.release(r2, EndCause::Released);
    let (p, _) = test.granted(s[0], &[("a", permits(1, 2))], TRY);
    assert_eq!(
        test.verify("a", 3),
        (false, false),
        "a semaphore claim is not compatible"
    );
    assert_eq!(test.verify("a", 4), (true, true));
    test.release(p, EndCause::Released);
    assert_eq!(
        test.verify("a", 4),
        (false, false),
        "a semaphore token is current only while its claim holds"
    );
}

#[test]
fn only_a_greater_renewal_number_renews_a_session() {
    let (mut test, s) = TestTable::with_sessions(1);
    let renewed = |number| RenewalReply::Renewed {
        number: RenewalNumber(number),
        ttl_ms: 10_000,
    };
    assert_eq!(test.renew(s[0], 2).0, renewed(2));
    assert_eq!(test.renew(s[0], 2), (RenewalReply::Superseded, Vec::new()));
    assert_eq!(test.renew(s[0], 1), (RenewalReply::Superseded, Vec::new()));
    assert_eq!(test.renew(s[0], 3).0, renewed(3));
}

#[test]
fn an_applied_renewal_starts_a_timer_with_its_number() {
    let (mut test, s) = TestTable::with_sessions(1);
    let timer = Effect::StartSessionTimer {
        session: s[0],
        renewal: RenewalNumber(1),
        ttl_ms: 10_000,
    };
    assert_eq!(test.renew(s[0], 1).1, [timer]);
}

#[test]
fn a_repeated_open_finds_the_session_and_starts_no_timer() {
    let (mut test, s) = TestTable::with_sessions(1);
    let open = OpenSession {
        key: SessionKey(1),
        ttl_ms: 99,
        identity: "again".into(),
        generation: Generation(1),
        principal: None,
        name_prefix: "".into(),
    };
    let (reply, effects) = test.apply(Command::OpenSession(open));
    let generation = Generation(1);
    assert_eq!(
        reply,
        Reply::SessionOpened {
            session: s[0],
            generation,
            ttl_ms: 10_000
        }
    );
    assert_eq!(effects, []);
}

#[test]
fn an_expiry_has_no_effect_after_a_later_renewal() {
    let (mut test, s) = TestTable::with_sessions(1);
    test.granted(s[0], &[("a", X)], TRY);
    test.renew(s[0], 1);
    assert_eq!(test.expire(s[0], 0), (false, Vec::new()));
    let (expired, effects) = test.expire(s[0], 1);
    let cause = EndCause::SessionExpired;
    assert!(
        expired
            && effects.contains(&Effect::SessionEnded {
                session: s[0],
                cause
            })
    );
    assert_eq!(test.table.claims_of(s[0]).count(), 0);
    assert_eq!(test.renew(s[0], 2).0, RenewalReply::UnknownSession);
}

#[test]
fn session_ids_are_never_reused() {
    let (mut test, s) = TestTable::with_sessions(1);
    test.expire(s[0], 0);
    assert!(test.open(1) > s[0], "the same key opens another session");
}

#[test]
fn closing_the_event_stream_counts_as_a_death_but_returning_a_late_grant_does_not() {
    let (mut test, s) = TestTable::with_sessions(1);
    test.policy(
        "",
        Policy {
            lock_delay_ms: 700,
            ..Policy::default()
        },
    );
    let (late, _) = test.granted(s[0], &[("a", X)], TRY);
    test.release(late, EndCause::GrantTooLate);
    let (bound, _) = test.granted(s[0], &[("a", X)], TRY);
    test.release(bound, EndCause::StreamClosed);
    assert!(matches!(
        test.refused(s[0], &[("a", X)], TRY),
        Refusal::LockDelay { .. }
    ));
}

#[test]
fn messages_of_another_generation_are_refused() {
    let (mut test, s) = TestTable::with_sessions(1);
    let mut other = operate(s[0], 1, Operation::CloseSession);
    other.generation = Generation(2);
    let superseded = Reply::Operated(SequencedReply::Superseded);
    assert_eq!(
        test.apply(Command::Operate(other)),
        (superseded, Vec::new())
    );
    let renewal = Renewal {
        session: s[0],
        generation: Generation(2),
        number: RenewalNumber(1),
        acked: RenewalNumber(0),
        requests_rest: false,
    };
    let (reply, _) = test.apply(Command::Renew(vec![renewal]));
    assert_eq!(reply, Reply::Renewed(vec![RenewalReply::Superseded]));
}

#[test]
fn a_restarted_sidecar_shuts_out_its_predecessors() {
    let (mut test, s) = TestTable::with_sessions(1);
    let (held, _) = test.granted(s[0], &[("a", X)], TRY);
    let open = |generation| {
        Command::OpenSession(OpenSession {
            key: SessionKey(1),
            ttl_ms: 99,
            identity: "again".into(),
            generation: Generation(generation),
            principal: None,
            name_prefix: "".into(),
        })
    };
    let taken_over = Reply::SessionOpened {
        session: s[0],
        generation: Generation(3),
        ttl_ms: 10_000,
    };
    assert_eq!(test.apply(open(3)), (taken_over, Vec::new()));
    assert_eq!(test.apply(open(2)), (Reply::SessionTakenOver, Vec::new()));
    // Operations of the replaced process may still arrive. They have no effect and get no kept reply.
    let next = held.seq.0 + 1;
    for seq in [held.seq.0, next] {
        let late = operate(s[0], seq, Operation::CloseSession);
        let superseded = Reply::Operated(SequencedReply::Superseded);
        assert_eq!(test.apply(Command::Operate(late)), (superseded, Vec::new()));
    }
    let attachment = test
        .table
        .session_snapshot(s[0])
        .expect("the session exists");
    assert_eq!(attachment.generation, Generation(3));
    assert_eq!(attachment.claims[0].claim, held);
    let mut last = operate(s[0], next, Operation::CloseSession);
    last.generation = Generation(3);
    let closed = SequencedReply::Applied(OperationReply::SessionClosed);
    let (reply, _) = test.apply(Command::Operate(last));
    assert_eq!(reply, Reply::Operated(closed));
}

#[test]
fn only_the_owner_of_a_session_can_attach_to_it() {
    let (mut test, _) = TestTable::with_sessions(0);
    let open = |principal: Option<&str>| {
        Command::OpenSession(OpenSession {
            key: SessionKey(9),
            ttl_ms: 10_000,
            identity: "pod".into(),
            generation: Generation(1),
            principal: principal.map(Into::into),
            name_prefix: "".into(),
        })
    };
    let (first, _) = test.apply(open(None));
    assert!(matches!(first, Reply::SessionOpened { .. }), "{first:?}");
    // A session from before the cluster used TLS belongs to the first identity that opens it.
    assert_eq!(test.apply(open(Some("a"))).0, first);
    assert_eq!(test.apply(open(Some("a"))).0, first);
    for other in [Some("b"), None] {
        assert_eq!(
            test.apply(open(other)),
            (Reply::PrincipalMismatch, Vec::new())
        );
    }
    assert_eq!(test.apply(open(Some("a"))).0, first);
}

#[test]
fn a_denied_operation_uses_up_its_number() {
    let (mut test, s) = TestTable::with_sessions(1);
    let denied = operate(s[0], 1, Operation::Denied(name("a")));
    let refused = OperationReply::Refused(Refusal::Denied { lock: name("a") });
    let refused = Reply::Operated(SequencedReply::Applied(refused));
    assert_eq!(test.apply(Command::Operate(denied.clone())).0, refused);
    // The resend gets the same reply, and the next number is free.
    assert_eq!(test.apply(Command::Operate(denied)).0, refused);
    let close = operate(s[0], 2, Operation::CloseSession);
    let closed = Reply::Operated(SequencedReply::Applied(OperationReply::SessionClosed));
    assert_eq!(test.apply(Command::Operate(close)).0, closed);
}
