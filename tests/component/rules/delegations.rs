//! Delegations in the lock table.

use sidelock_table::Table;
use sidelock_table::id::TokenBlock;
use sidelock_table::id::*;
use sidelock_table::views::locks::{ListQuery, LockStateFilter};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_table::{claim::*, command::*, effect::*, reply::*};

use crate::test_table::{
    ClaimOptions, S, TRY, TestTable, WAIT, X, acquire, grants, name, numbers, permits,
};

/// Delegates a lock, with ten tokens for local claims.
pub fn delegate(
    test: &mut TestTable,
    session: SessionId,
    lock: &str,
    mode: Mode,
) -> (ClaimRef, DelegationGrant) {
    let seq = test.seqs.get(&session).copied().unwrap_or(0) + 1;
    let Operation::Acquire(acquire) = acquire(seq, &[(lock, mode)], WAIT) else {
        unreachable!("acquire() returns Operation::Acquire")
    };
    let claim = ClaimRef {
        session,
        seq: Seq(seq),
    };
    match test
        .operate(
            session,
            Operation::Delegate {
                acquire,
                block_size: 10,
            },
        )
        .0
    {
        OperationReply::Delegated(delegated) => (claim, delegated),
        other => panic!("not delegated: {other:?}"),
    }
}

pub fn claim_info(text: &str) -> ClaimInfo {
    ClaimInfo::new(ClaimId::parse(text).expect("an id"))
}

pub fn return_delegation(
    claim: ClaimRef,
    newest: Option<Token>,
    retained: Vec<RetainedClaim>,
) -> Operation {
    Operation::ReturnDelegation(DelegationReturn {
        delegation: claim.seq,
        newest_token: newest,
        newest_exclusive_token: newest,
        grant_count: 1,
        retained,
        ended: Vec::new(),
        has_more: false,
        sent_at_ms: 0,
    })
}

pub fn recalls(effects: &[Effect]) -> Vec<(ClaimRef, bool)> {
    let recalled = effects.iter().filter_map(|effect| match effect {
        Effect::Recalled {
            claim,
            usage_requested,
            ..
        } => Some((*claim, *usage_requested)),
        _ => None,
    });
    recalled.collect()
}

pub fn tokens(mut block: TokenBlock) -> Vec<Token> {
    std::iter::from_fn(|| block.pop_first()).collect()
}

#[test]
fn a_token_block_belongs_to_one_delegation_and_is_never_reused() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (one, first) = delegate(&mut test, pods[0], "a", X);
    let (_, other) = delegate(&mut test, pods[1], "b", X);
    let mine = tokens(first.block);
    assert_eq!(mine.len(), 10);
    assert!(numbers(&first.grant)[0] < mine[0].get());
    assert!(mine[9].get() < numbers(&other.grant)[0]);
    test.operate(pods[0], return_delegation(one, Some(mine[3]), Vec::new()));
    let (_, next) = test.granted(pods[1], &[("a", X)], TRY);
    assert!(
        next[0] > mine[9].get(),
        "unused tokens of a block are never used"
    );
    assert_eq!(test.verify("a", mine[3].get()), (false, false));
}

#[test]
fn tokens_of_a_lost_delegation_are_outdated_after_the_next_grant() {
    let (mut test, pods) = TestTable::with_sessions(2);
    for (lock, mode) in [("x", X), ("p", permits(1, 2))] {
        let (_, delegation) = delegate(&mut test, pods[0], lock, mode);
        let used = tokens(delegation.block)[3].get(); // the table does not know which local claim used it
        test.table = Table::load(test.table.objects()).expect("a table");
        let mut table = test.table.clone();
        let number = RenewalNumber(0);
        let session = pods[0];
        table.apply(
            1_000,
            &Command::Expire {
                session,
                renewal: number,
            },
        );
        let mut later = TestTable {
            table,
            seqs: test.seqs.clone(),
            ..TestTable::default()
        };
        later.granted(pods[1], &[(lock, S)], TRY);
        assert_eq!(later.verify(lock, used), (false, false), "{lock}");
    }
}

#[test]
fn a_waiter_recalls_the_delegation_and_is_granted_with_its_return() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (delegation, _) = delegate(&mut test, pods[0], "a", X);
    let acquire_operation = acquire(1, &[("a", X)], WAIT);
    let (reply, effects) = test.operate(pods[1], acquire_operation);
    let OperationReply::Queued {
        blocked_by: Some(blocked_by),
        ..
    } = reply
    else {
        panic!("not queued: {reply:?}")
    };
    assert_eq!(blocked_by.claim, delegation);
    assert_eq!(recalls(&effects), [(delegation, false)]);
    let requested_by = effects.iter().find_map(|effect| match effect {
        Effect::Recalled { requested_by, .. } => {
            requested_by.as_ref().map(|waiter| waiter.claim.session)
        }
        _ => None,
    });
    assert_eq!(
        requested_by,
        Some(pods[1]),
        "the recall names the waiting claim"
    );
    let (reply, effects) = test.operate(pods[0], return_delegation(delegation, None, Vec::new()));
    assert!(matches!(
        reply,
        OperationReply::Returned {
            is_retained: true,
            ..
        }
    ));
    assert_eq!(grants(&effects).len(), 1);
}

#[test]
fn a_claim_that_does_not_wait_learns_whether_a_delegated_lock_is_in_use() {
    let (mut test, pods) = TestTable::with_sessions(3);
    let (delegation, _) = delegate(&mut test, pods[0], "a", X);
    let acquire_operation = acquire(1, &[("a", X)], TRY);
    let (reply, effects) = test.operate(pods[1], acquire_operation);
    assert!(matches!(reply, OperationReply::Queued { .. }));
    assert_eq!(recalls(&effects), [(delegation, true)]);
    let in_use = Operation::ReportInUse {
        delegation: delegation.seq,
        info: claim_info("local-7"),
    };
    let (_, effects) = test.operate(pods[0], in_use);
    let refused = effects.iter().find_map(|effect| match effect {
        Effect::Refused {
            claim,
            refusal: Refusal::Held { holder, .. },
            ..
        } => Some((claim.session, holder.info.claim_id.to_string())),
        _ => None,
    });
    assert_eq!(refused, Some((pods[1], "local-7".to_owned())));
    // The table knows the answer now, so it asks no sidecar.
    let refusal = test.refused(pods[2], &[("a", X)], TRY);
    assert!(
        matches!(refusal, Refusal::Held { holder, .. } if holder.info.claim_id.as_str() == "local-7")
    );
}

#[test]
fn returning_a_delegation_turns_local_holders_into_ordinary_claims() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (delegation, delegated) = delegate(&mut test, pods[0], "a", X);
    let mine = tokens(delegated.block);
    test.queued(pods[1], &[("a", X)], WAIT);
    let retained = |at: usize| RetainedClaim {
        info: claim_info(&format!("local-{at}")),
        mode: S,
        token: mine[at],
        metadata: std::collections::BTreeMap::new(),
        held_ms: 0,
        granted_at_ms: 0,
        waited_ms: 0,
    };
    let returned = Operation::ReturnDelegation(DelegationReturn {
        delegation: delegation.seq,
        newest_token: Some(mine[1]),
        newest_exclusive_token: None,
        grant_count: 2,
        retained: vec![retained(0), retained(1)],
        ended: Vec::new(),
        has_more: false,
        sent_at_ms: 0,
    });
    let (_, effects) = test.operate(pods[0], returned);
    assert!(grants(&effects).is_empty(), "two shared claims still hold");
    *test
        .seqs
        .get_mut(&pods[0])
        .expect("the session has sent operations") += 1; // the second retained claim used this number
    let reader = |seq| ClaimRef {
        session: pods[0],
        seq: Seq(seq),
    };
    assert!(test.release(reader(2), EndCause::Released).is_empty());
    assert_eq!(test.release(reader(3), EndCause::Released).len(), 1);
}

#[test]
fn a_sidecar_cannot_renew_while_it_ignores_recalls() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (delegation, _) = delegate(&mut test, pods[0], "a", X);
    test.queued(pods[1], &[("a", X)], WAIT);
    // Each reply repeats the recall. `renew` leaves `acked` at 0, so it acknowledges none of them.
    let mut last = 0;
    for number in 1..=8 {
        let (reply, effects) = test.renew(pods[0], number);
        assert!(
            matches!(reply, RenewalReply::Renewed { .. }),
            "the acknowledgement may be under way"
        );
        assert_eq!(recalls(&effects), [(delegation, false)]);
        last = number;
    }
    let (reply, _) = test.renew(pods[0], last + 1);
    assert_eq!(reply, RenewalReply::Superseded);
    let (expired, effects) = test.expire(pods[0], last);
    assert!(
        expired && grants(&effects).len() == 1,
        "the delegation ends with its session"
    );
}

#[test]
fn a_delegated_lock_is_not_part_of_a_deadlock() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (delegation, _) = delegate(&mut test, pods[0], "a", X);
    let owner = crate::test_table::owned("c1"); // the owner of the claim that requested `a`
    test.granted(pods[1], &[("b", X)], crate::test_table::owned("q"));
    test.queued(pods[1], &[("a", X)], crate::test_table::owned("q"));
    test.queued(pods[0], &[("b", X)], owner);
    test.operate(pods[0], return_delegation(delegation, None, Vec::new()));
    assert!(test.table.delegations_of(&name("a")).is_empty());
}

#[test]
fn a_claim_that_outlives_its_delegation_can_be_part_of_a_deadlock() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (delegation, delegated) = delegate(&mut test, pods[0], "a", X);
    test.granted(pods[1], &[("b", X)], crate::test_table::owned("q"));
    test.queued(pods[1], &[("a", X)], crate::test_table::owned("q"));
    let retained = RetainedClaim {
        info: claim_info("p"),
        mode: X,
        token: tokens(delegated.block)[0],
        metadata: std::collections::BTreeMap::new(),
        held_ms: 0,
        granted_at_ms: 0,
        waited_ms: 0,
    };
    let newest = Some(retained.token);
    test.operate(
        pods[0],
        return_delegation(delegation, newest, vec![retained]),
    );
    let refusal = test.refused(pods[0], &[("b", X)], crate::test_table::owned("p"));
    assert_eq!(crate::test_table::cycle_of(refusal).len(), 2);
}

#[test]
fn locks_with_a_lock_delay_are_not_delegated() {
    let (mut test, pods) = TestTable::with_sessions(1);
    let policy = Policy {
        lock_delay_ms: 1_000,
        ..Policy::default()
    };
    test.policy("a", policy);
    let Operation::Acquire(acquire) = acquire(1, &[("a", X)], TRY) else {
        unreachable!("acquire() returns Operation::Acquire")
    };
    let (reply, _) = test.operate(
        pods[0],
        Operation::Delegate {
            acquire,
            block_size: 10,
        },
    );
    assert!(matches!(reply, OperationReply::Granted(_)));
}

#[test]
fn local_grants_appear_in_the_history_after_the_delegation_is_returned() {
    use sidelock_table::state::lock_table::HistoryEvent;
    let (mut test, pods) = TestTable::with_sessions(1);
    let (delegation, granted) = delegate(&mut test, pods[0], "a", X);
    let mine = tokens(granted.block);
    let end = |who: &str, token, held_ms| EndedClaim {
        info: claim_info(who),
        mode: X,
        token,
        cause: EndCause::LeaseExpired,
        waited_ms: 1,
        held_ms,
        granted_at_ms: 0,
    };
    let first = test.table.history().next().expect("the grant is recorded");
    let first = first.1.info.claim_id.to_string();
    let ended = vec![
        end(&first, granted.grant.tokens[0], 10),
        end("second", mine[0], 20),
    ];
    let returned = Operation::ReturnDelegation(DelegationReturn {
        delegation: delegation.seq,
        newest_token: Some(mine[1]),
        newest_exclusive_token: Some(mine[1]),
        grant_count: 2,
        retained: vec![RetainedClaim {
            info: claim_info("third"),
            mode: X,
            token: mine[1],
            metadata: std::collections::BTreeMap::new(),
            held_ms: 0,
            granted_at_ms: 0,
            waited_ms: 0,
        }],
        ended,
        has_more: false,
        sent_at_ms: 0,
    });
    test.operate(pods[0], returned);
    let in_use = test.table.history().map(|(_, record)| {
        let event = match &record.event {
            HistoryEvent::Granted { tokens } => format!("granted {}", tokens[0]),
            HistoryEvent::Ended { cause, held_ms, .. } => format!("{cause:?} {held_ms:?}"),
            other => format!("{other:?}"),
        };
        format!("{} {event}", record.info.claim_id)
    });
    let mut in_use: Vec<String> = in_use.collect();
    in_use.reverse(); // history is newest first
    let expected = [
        format!("{first} granted {}", granted.grant.tokens[0]),
        format!("{first} LeaseExpired Some(10)"),
        format!("second granted {}", mine[0]),
        "second LeaseExpired Some(20)".to_owned(),
        format!("third granted {}", mine[1]),
    ];
    assert_eq!(in_use, expected);
}

#[test]
fn a_refill_is_a_new_token_block_above_all_issued_tokens() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (delegation, granted) = delegate(&mut test, pods[0], "a", X);
    let (_, other) = test.granted(pods[1], &[("b", X)], TRY);
    let refill = Operation::RefillTokens {
        delegation: delegation.seq,
        block_size: 5,
    };
    let (reply, _) = test.operate(pods[0], refill);
    let OperationReply::Refilled(Some(block)) = reply else {
        panic!("{reply:?}")
    };
    assert!(tokens(granted.block)[9].get() < other[0]);
    assert!(other[0] < tokens(block)[0].get());
}

#[test]
fn a_shared_token_stays_current_after_its_delegation_is_returned() {
    let (mut test, pods) = TestTable::with_sessions(1);
    let (delegation, granted) = delegate(&mut test, pods[0], "a", S);
    let token = tokens(granted.block)[2];
    let returned = Operation::ReturnDelegation(DelegationReturn {
        delegation: delegation.seq,
        newest_token: Some(token),
        newest_exclusive_token: None,
        grant_count: 3,
        retained: Vec::new(),
        ended: Vec::new(),
        has_more: false,
        sent_at_ms: 0,
    });
    test.operate(pods[0], returned);
    // The claim has ended and no exclusive claim followed, so everything that was read under it is still valid.
    assert_eq!(test.verify("a", token.get()), (true, false));
    test.granted(pods[0], &[("a", X)], TRY);
    assert_eq!(test.verify("a", token.get()), (false, false));
}

#[test]
fn nobody_gets_a_lock_between_two_parts_of_a_return() {
    let (mut test, pods) = TestTable::with_sessions(3);
    let (delegation, delegated) = delegate(&mut test, pods[0], "a", X);
    let mine = tokens(delegated.block);
    let writer = test.queued(pods[1], &[("a", X)], WAIT);
    let part = |places: std::ops::Range<usize>, more| {
        let retained = places.map(|at| RetainedClaim {
            info: claim_info(&format!("local-{at}")),
            mode: S,
            token: mine[at],
            metadata: std::collections::BTreeMap::new(),
            held_ms: 0,
            granted_at_ms: 0,
            waited_ms: 0,
        });
        Operation::ReturnDelegation(DelegationReturn {
            delegation: delegation.seq,
            newest_token: Some(mine[5]),
            newest_exclusive_token: None,
            grant_count: 6,
            retained: retained.collect(),
            ended: Vec::new(),
            has_more: more,
            sent_at_ms: 0,
        })
    };
    let mut readers = Vec::new();
    for (places, more) in [(0..2, true), (2..4, true), (4..6, false)] {
        let (reply, effects) = test.operate(pods[0], part(places, more));
        assert!(matches!(
            reply,
            OperationReply::Returned {
                is_retained: true,
                ..
            }
        ));
        assert!(grants(&effects).is_empty(), "shared claims still hold");
        assert_eq!(test.table.delegations_of(&name("a")).is_empty(), !more);
        let seq = test
            .seqs
            .get_mut(&pods[0])
            .expect("the session has sent operations");
        readers.extend([*seq, *seq + 1]);
        *seq += 1;
    }
    assert_eq!(test.table.lock_view(&name("a")).holders.len(), 6);
    let last = readers.pop().expect("six");
    let reader = |seq| ClaimRef {
        session: pods[0],
        seq: Seq(seq),
    };
    for seq in readers {
        assert!(test.release(reader(seq), EndCause::Released).is_empty());
    }
    assert_eq!(test.release(reader(last), EndCause::Released), [writer]);
}

#[test]
fn claims_that_arrive_before_the_return_are_granted_by_priority() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (delegation, _) = delegate(&mut test, pods[0], "a", X);
    test.queued(pods[1], &[("a", X)], WAIT);
    let urgent = ClaimOptions {
        priority: 9,
        ..WAIT
    };
    let mine = test.queued(pods[0], &[("a", X)], urgent);
    let (_, effects) = test.operate(pods[0], return_delegation(delegation, None, Vec::new()));
    assert_eq!(grants(&effects), [mine]);
}

#[test]
fn the_time_held_under_a_delegation_counts_after_its_return() {
    let (mut test, pods) = TestTable::with_sessions(1);
    let (delegation, delegated) = delegate(&mut test, pods[0], "a", X);
    let retained = RetainedClaim {
        info: claim_info("local"),
        mode: X,
        token: tokens(delegated.block)[0],
        metadata: std::collections::BTreeMap::new(),
        held_ms: 4_000,
        granted_at_ms: 0,
        waited_ms: 0,
    };
    test.operate(
        pods[0],
        return_delegation(delegation, Some(retained.token), vec![retained]),
    );
    let name = LockName::parse("a").expect("a name");
    let second = |_| std::time::Duration::from_secs(1);
    let why = test.table.explain_lock(&name, second);
    assert_eq!(
        why.holders[0].held_for.as_secs(),
        5,
        "one second since the return, four before it"
    );
    let force = Command::Break(BreakLock {
        lock: name,
        reason: "stuck".into(),
        force: true,
        operator: "ops".into(),
    });
    let (_, effects) = test.table.apply(9, &force);
    let cut = effects.iter().find_map(|effect| match effect {
        Effect::UnmeasuredHold { held_before_ms, .. } => Some(*held_before_ms),
        _ => None,
    });
    assert_eq!(cut, Some(4_000));
}

#[test]
fn a_page_ends_where_the_search_for_its_delegations_has_ended() {
    let (mut test, pods) = TestTable::with_sessions(1);
    for lock in ["a", "b", "c"] {
        delegate(&mut test, pods[0], lock, X);
    }
    let all = NameFilter::all();
    let query = |state| ListQuery {
        prefix: String::new(),
        state,
        limit: 10,
        after: None,
    };
    let search = |state, count_max| {
        test.table
            .delegations_in_page(&query(state), &all, count_max)
    };
    let first_two = (vec![name("a"), name("b")], Some(name("b")));
    assert_eq!(search(None, 2), first_two);
    assert_eq!(search(Some(LockStateFilter::Contended), 2), first_two);
    assert_eq!(search(Some(LockStateFilter::Closed), 2), (vec![], None));
    assert_eq!(search(None, 4), (["a", "b", "c"].map(name).to_vec(), None));

    let (page, next) = test
        .table
        .list_visible_locks(&query(None), &all, Some(&name("b")));
    let listed = page.into_iter().map(|lock| lock.name).collect();
    assert_eq!((listed, next), first_two);
}

#[test]
fn a_search_for_delegations_skips_hidden_locks_and_reports_its_limit() {
    let (mut test, pods) = TestTable::with_sessions(1);
    for lock in ["other/a", "own/b", "own/a", "third/a"] {
        delegate(&mut test, pods[0], lock, X);
    }
    let own = NameFilter::new(["own/"]);
    let both = vec![name("own/a"), name("own/b")];
    assert_eq!(test.table.delegated_locks(&own, 2), (both, false));
    assert_eq!(
        test.table.delegated_locks(&own, 1),
        (vec![name("own/a")], true)
    );
}
