//! Shows that each invariant can fail: a valid table, one corruption, and the invariant that reports it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::checker::{INVARIANTS, check};
use crate::claim::{ClaimInfo, LockRequest, Mode};
use crate::collections::holders::{Holder, RecallState};
use crate::collections::lock_queue::QueuePosition;
use crate::collections::lock_queue::QueuedClaim;
use crate::fleet::hash_slot::HashSlot;
use crate::fleet::placement::{Fleet, Slot, SlotReview, SlotState};
use crate::id::{
    ClaimId, ClaimRef, DelayNumber, Generation, LockName, OwnerId, RenewalNumber, Revision, Seq,
    SessionId, SessionKey, Token,
};
use crate::lock_class::{LockClass, LockOrderEdge, LockOrderSample};
use crate::reply::OperationReply;
use crate::state::history_rings::ChunkKey;
use crate::state::lock_table::{
    ClaimRecord, ClaimStage, Counters, HistoryEvent, HistoryRecord, LockDelay, NewestTokens,
    OwnerClaim, Session, Table,
};
use crate::team::Team;

const PERMIT: fn(u32, u32) -> Mode = |permits, limit| Mode::Semaphore { permits, limit };

fn lock_name(name: &str) -> LockName {
    LockName::parse(name).expect("a valid name")
}

fn token(value: u64) -> Option<Token> {
    Token::new(value)
}

fn claim_ref(session: u64, seq: u64) -> ClaimRef {
    ClaimRef {
        session: SessionId(session),
        seq: Seq(seq),
    }
}

fn position(rank: u8, arrival: u64) -> QueuePosition {
    QueuePosition { rank, arrival }
}

fn holding(first_token: u64, locks: usize) -> ClaimStage {
    let tokens = (first_token..).take(locks).filter_map(Token::new).collect();
    ClaimStage::Holding {
        tokens,
        granted_at: Revision(3),
        held_before_ms: 0,
        break_requested: false,
        turn_rank: None,
    }
}

fn waiting(arrival: u64) -> ClaimStage {
    ClaimStage::Waiting {
        position: position(10, arrival),
        overtakes: 0,
        accepts_turn: false,
    }
}

fn session(id: u64, seq: u64) -> Session {
    Session {
        key: SessionKey(u128::from(id)),
        identity: "pod".into(),
        principal: None,
        name_prefix: "".into(),
        ttl_ms: 10_000,
        generation: Generation(1),
        last_renewal: RenewalNumber(0),
        recalls_unacked_since: None,
        is_resting: false,
        last_seq: Seq(seq),
        acked_seq: Seq(seq - 1),
        end_cause: None,
        ended_at: None,
    }
}

fn claim_info(name: &str) -> ClaimInfo {
    ClaimInfo::new(ClaimId::parse(name).expect("a valid id"))
}

fn claim(owner: &str, requests: &[(&str, Mode)], stage: ClaimStage) -> ClaimRecord {
    ClaimRecord {
        info: claim_info(owner),
        locks: requests
            .iter()
            .map(|(name, mode)| LockRequest {
                name: lock_name(name),
                mode: *mode,
            })
            .collect(),
        identity: "pod".into(),
        team: Team::default(),
        extras: Default::default(),
        stage,
    }
}

/// Changes the state of the slot of a lock for which claims wait, and makes the cluster part of a fleet.
fn close_slot(table: &mut Table, state: SlotState) {
    table.placement.set_fleet(Fleet {
        own_name: "own".into(),
        is_retired: false,
        version: 1,
        clusters: BTreeMap::new(),
    });
    for (lock, _) in table.locks.iter() {
        table.placement.index_lock(lock);
    }
    let lock = table.contended_locks.first().expect("a claim waits");
    let slot = Slot {
        state,
        ..Slot::default()
    };
    table.placement.set_slot(HashSlot::of(lock.as_str()), slot);
}

fn closing(review: SlotReview) -> SlotState {
    SlotState::Closing {
        to: "other".into(),
        since: Revision(1),
        max_closed_ms: 1_000,
        refused_claims: 0,
        review,
    }
}

/// Adds a claim to all maps, whether that is legal or not.
fn insert_claim(table: &mut Table, claim_ref: ClaimRef, claim: ClaimRecord) {
    for (index, request) in claim.locks.iter().enumerate() {
        let lock = table.locks.get_or_insert(&request.name);
        lock.limits.add(request.mode);
        match &claim.stage {
            ClaimStage::Waiting { position, .. } => {
                lock.queue.insert(QueuedClaim {
                    position: *position,
                    claim: claim_ref,
                    mode: request.mode,
                    is_try: false,
                    link: Default::default(),
                });
                table.waiting_claims.insert(claim_ref);
                table.contended_locks.insert(request.name.clone());
            }
            ClaimStage::Holding { tokens, .. } => {
                let token = tokens.get(index).copied();
                lock.holders.insert(Holder {
                    claim: claim_ref,
                    token: token.expect("one for each lock"),
                    mode: request.mode,
                    recall_state: RecallState::NotDelegated,
                });
                lock.newest_tokens.any = lock.newest_tokens.any.max(token);
                if request.mode == Mode::Exclusive {
                    lock.newest_tokens.exclusive = lock.newest_tokens.exclusive.max(token);
                }
            }
        }
    }
    table.claims_by_owner.insert(OwnerClaim {
        owner: (claim_ref.session, claim.info.owner.clone()),
        is_holding: matches!(claim.stage, ClaimStage::Holding { .. }),
        seq: claim_ref.seq,
    });
    table.usage.add_claim(claim_ref, &claim);
    table.claims.insert(claim_ref, Box::new(claim));
    table.link_waiter(claim_ref);
}

/// Two sessions. `a` has a holder and a waiter, `s` has two shared holders, `p` has 3 of 4 permits in use, and `f` is
/// free.
fn valid_table() -> Table {
    let mut table = Table {
        counters: Counters {
            table_version: 1,
            last_token: 20,
            revision: Revision(20),
            last_delay: DelayNumber(3),
            last_arrival: 20,
            missed_order_edges: 0,
            newest_forgotten_token: 0,
            ..Counters::default()
        },
        ..Table::default()
    };
    for (id, seq) in [(1, 9), (2, 9)] {
        table
            .sessions_by_key
            .insert(SessionKey(u128::from(id)), SessionId(id));
        table.sessions.insert(SessionId(id), session(id, seq));
        let reply = OperationReply::ValueSet(true);
        table.replies.insert((SessionId(id), Seq(seq)), reply);
    }
    insert_claim(
        &mut table,
        claim_ref(1, 1),
        claim("ann", &[("a", Mode::Exclusive)], holding(1, 1)),
    );
    insert_claim(
        &mut table,
        claim_ref(1, 2),
        claim("bob", &[("s", Mode::Shared)], holding(2, 1)),
    );
    insert_claim(
        &mut table,
        claim_ref(2, 1),
        claim("cat", &[("s", Mode::Shared)], holding(3, 1)),
    );
    let both = [("p", PERMIT(3, 4)), ("x", Mode::Exclusive)];
    insert_claim(
        &mut table,
        claim_ref(2, 2),
        claim("dan", &both, holding(4, 2)),
    );
    insert_claim(
        &mut table,
        claim_ref(2, 3),
        claim("eve", &[("a", Mode::Exclusive)], waiting(1)),
    );
    insert_claim(
        &mut table,
        claim_ref(2, 4),
        claim(
            "fay",
            &[("a", Mode::Shared), ("p", PERMIT(1, 4))],
            waiting(2),
        ),
    );
    let free = table.locks.get_or_insert(&lock_name("f"));
    free.revision = Revision(7);
    free.newest_tokens = NewestTokens {
        any: token(9),
        exclusive: token(8),
        semaphore: None,
    };
    table
        .free_locks
        .insert(&Team::default(), (Revision(7), lock_name("f")), 1);
    for (before, after, closes) in [
        ("a", "b", &[][..]),
        ("b", "c", &[]),
        ("c", "a", &["c", "a", "b"]),
    ] {
        add_order_edge(&mut table, before, after, closes);
    }
    table
}

fn lock_class(name: &str) -> LockClass {
    LockClass::parse(name).expect("a valid class")
}

/// Adds an order of two classes that was never observed.
fn add_order_edge(table: &mut Table, before: &str, after: &str, closes: &[&str]) {
    let edge = LockOrderEdge {
        count: 1,
        last_seen: Revision(0),
        sample: LockOrderSample {
            held: lock_name(&format!("{before}/1")),
            taken: lock_name(after),
            claim_id: ClaimId::parse("ann").expect("a valid id"),
            owner: OwnerId::parse("ann").expect("a valid owner"),
            identity: "pod".into(),
            revision: Revision(5),
        },
        team: Team::default(),
        closed_cycle: closes.iter().map(|name| lock_class(name)).collect(),
    };
    table.insert_order_edge((lock_class(before), lock_class(after)), edge);
}

fn order_edge_mut<'a>(table: &'a mut Table, before: &str, after: &str) -> &'a mut LockOrderEdge {
    let key = (lock_class(before), lock_class(after));
    table
        .lock_order
        .get_mut(&key)
        .expect("inserted by valid_table()")
}

fn history_record(event: HistoryEvent) -> HistoryRecord {
    HistoryRecord {
        log_index: 1,
        event,
        locks: [].into(),
        claim: claim_ref(1, 1),
        info: claim_info("ann"),
        identity: "pod".into(),
        team: Team::default(),
        details: Default::default(),
    }
}

fn claim_mut(table: &mut Table, session: u64, seq: u64) -> &mut ClaimRecord {
    table
        .claims
        .get_mut(&claim_ref(session, seq))
        .expect("inserted by valid_table()")
}

/// The name of an invariant, and a change of the valid table that violates it.
type Corruption = (&'static str, fn(&mut Table));

const CORRUPTIONS: &[Corruption] = &[
    ("claims_are_well_formed", |t| {
        claim_mut(t, 1, 1).locks = [].into()
    }),
    ("claims_are_well_formed", |t| {
        let request = claim_mut(t, 1, 1).locks[0].clone();
        claim_mut(t, 1, 1).locks = [request.clone(), request].into();
    }),
    ("claims_are_well_formed", |t| {
        Arc::make_mut(&mut claim_mut(t, 2, 4).locks)[1].mode = PERMIT(5, 4)
    }),
    ("claims_are_well_formed", |t| {
        Arc::make_mut(&mut claim_mut(t, 2, 4).locks)[1].mode = PERMIT(0, 4)
    }),
    ("claims_are_well_formed", |t| {
        claim_mut(t, 2, 4).info.priority = 10
    }),
    ("claims_are_well_formed", |t| {
        claim_mut(t, 1, 1).stage = holding(1, 2)
    }),
    ("locks_agree_with_claims", |t| {
        t.locks.remove(&lock_name("s"));
    }),
    ("locks_agree_with_claims", |t| {
        t.claims.remove(&claim_ref(2, 1));
    }),
    ("locks_agree_with_claims", |t| {
        t.locks
            .get_or_insert(&lock_name("s"))
            .queue
            .insert(QueuedClaim {
                position: position(10, 1),
                claim: claim_ref(2, 3),
                mode: Mode::Exclusive,
                is_try: false,
                link: Default::default(),
            });
    }),
    ("locks_agree_with_claims", |t| {
        insert_claim(
            t,
            claim_ref(2, 5),
            claim("gil", &[("a", Mode::Exclusive)], waiting(1)),
        );
    }),
    ("free_locks_are_indexed", |t| {
        t.free_locks = Default::default()
    }),
    ("free_locks_are_indexed", |t| {
        t.free_locks
            .insert(&Team::default(), (Revision(8), lock_name("a")), 1);
    }),
    ("free_locks_are_indexed", |t| {
        t.locks.get_or_insert(&lock_name("f")).newest_tokens.any = None;
    }),
    ("free_locks_are_indexed", |t| {
        for number in 100..10_200 {
            let name = lock_name(&format!("free-{number}"));
            let lock = t.locks.get_or_insert(&name);
            lock.revision = Revision(number);
            lock.newest_tokens.any = token(1);
            t.free_locks
                .insert(&Team::default(), (Revision(number), name), 1);
        }
    }),
    ("totals_agree_with_claims", |t| {
        let holders = &mut t.locks.get_or_insert(&lock_name("p")).holders;
        let holder = holders
            .remove(&claim_ref(2, 2))
            .expect("inserted by valid_table()");
        holders.insert(Holder {
            mode: PERMIT(2, 4),
            ..holder
        });
    }),
    ("totals_agree_with_claims", |t| {
        t.locks
            .get_or_insert(&lock_name("p"))
            .limits
            .remove(PERMIT(1, 4));
    }),
    ("totals_agree_with_claims", |t| {
        t.claims_by_owner.pop_first();
    }),
    ("totals_agree_with_claims", |t| {
        t.waiting_claims.pop_first();
    }),
    ("totals_agree_with_claims", |t| t.delegated_names.add(&[])),
    ("session_keys_are_indexed", |t| t.sessions_by_key.clear()),
    ("leases_agree_with_claims", |t| {
        insert_claim(
            t,
            ClaimRef::durable(SessionId(1), Revision(1)),
            claim("gil", &[("g", Mode::Exclusive)], holding(10, 1)),
        );
    }),
    ("session_keys_are_indexed", |t| {
        t.sessions_by_key.insert(SessionKey(77), SessionId(1));
    }),
    ("no_dead_session_holds_or_waits", |t| {
        t.sessions.remove(&SessionId(1));
        t.sessions_by_key.remove(&SessionKey(1));
    }),
    ("no_dead_session_holds_or_waits", |t| {
        insert_claim(
            t,
            claim_ref(1, 99),
            claim("gil", &[("g", Mode::Exclusive)], holding(10, 1)),
        );
    }),
    ("replies_are_kept_until_acked", |t| t.replies.clear()),
    ("replies_are_kept_until_acked", |t| {
        t.replies
            .insert((SessionId(1), Seq(8)), OperationReply::SessionClosed);
    }),
    ("replies_are_kept_until_acked", |t| {
        t.replies
            .insert((SessionId(9), Seq(1)), OperationReply::SessionClosed);
    }),
    ("replies_are_kept_until_acked", |t| {
        let session = t
            .sessions
            .get_mut(&SessionId(1))
            .expect("inserted by valid_table()");
        session.acked_seq = Seq(10);
    }),
    ("replies_are_kept_until_acked", |t| {
        let session = t
            .sessions
            .get_mut(&SessionId(1))
            .expect("inserted by valid_table()");
        session.last_seq = Seq(20_000);
        let all = (9..=20_000).map(|seq| ((SessionId(1), Seq(seq)), OperationReply::SessionClosed));
        t.replies.extend(all);
    }),
    ("history_is_bounded", |t| {
        let record = history_record(HistoryEvent::Queued);
        t.counters.revision = Revision(20_000);
        let all = (1..10_002).map(|at| (Revision(at), record.clone().into()));
        t.history.extend(all);
    }),
    ("usage_agrees_with_objects", |t| {
        _ = t.usage.bytes_by_team.add(&Team::default(), 1)
    }),
    ("usage_agrees_with_objects", |t| {
        t.history_by_team.insert(&Team::default(), Revision(1), 1)
    }),
    ("usage_agrees_with_objects", |t| {
        let chunk = ChunkKey::of_single_records(&Team::default());
        t.history_rings.insert(&chunk, Revision(1), 1)
    }),
    ("free_locks_are_indexed", |t| {
        t.locks.retire(&lock_name("a"))
    }),
    ("claim_counts_agree_with_claims", |t| {
        t.claim_counts.add(&[("pod".into(), "a".into())])
    }),
    ("deadlocks_are_indexed", |t| {
        t.deadlock_records.insert(Revision(1));
    }),
    ("deadlocks_are_indexed", |t| {
        let cycle = [].into();
        t.history.insert(
            Revision(1),
            history_record(HistoryEvent::Deadlocked { cycle }).into(),
        );
        t.deadlock_records.insert(Revision(1));
    }),
    ("contended_locks_are_indexed", |t| {
        t.contended_locks.pop_first();
    }),
    ("contended_locks_are_indexed", |t| {
        t.contended_locks.insert(lock_name("f"));
    }),
    ("locks_of_other_clusters_are_unused", |t| {
        close_slot(
            t,
            SlotState::Away {
                to: "other".into(),
                given_away: None,
            },
        );
    }),
    ("closing_slots_are_reviewed", |t| {
        close_slot(t, closing(SlotReview::Complete));
    }),
    ("lock_order_is_valid", |t| add_order_edge(t, "a", "a", &[])),
    ("lock_order_is_valid", |t| {
        order_edge_mut(t, "a", "b").count = 0
    }),
    ("lock_order_is_valid", |t| {
        order_edge_mut(t, "a", "b").sample.held = lock_name("ab/1")
    }),
    ("lock_order_is_valid", |t| {
        order_edge_mut(t, "a", "b").sample.revision = Revision(21)
    }),
    ("lock_order_is_valid", |t| {
        (0..4_100).for_each(|number| add_order_edge(t, "z", &format!("z{number}"), &[]));
    }),
    ("inversions_match_cycles", |t| {
        order_edge_mut(t, "c", "a").closed_cycle = [].into()
    }),
    ("inversions_match_cycles", |t| {
        order_edge_mut(t, "c", "a").closed_cycle = [lock_class("c"), lock_class("a")].into()
    }),
    ("inversions_match_cycles", |t| {
        order_edge_mut(t, "c", "a").closed_cycle =
            [lock_class("a"), lock_class("b"), lock_class("c")].into()
    }),
    ("counters_bound_all_numbers", |t| {
        t.counters.last_arrival = 1
    }),
    ("counters_bound_all_numbers", |t| {
        t.counters.revision = Revision(2)
    }),
    ("counters_bound_all_numbers", |t| t.counters.last_token = 5),
    ("counters_bound_all_numbers", |t| {
        let delay = LockDelay {
            number: DelayNumber(4),
            duration_ms: 100,
            since: None,
        };
        t.locks.get_or_insert(&lock_name("a")).delay = Some(delay).into();
    }),
    ("promotion_follows_overtakes", |t| {
        claim_mut(t, 2, 3).stage = ClaimStage::Waiting {
            position: position(10, 1),
            overtakes: 64,
            accepts_turn: false,
        };
    }),
    ("promotion_follows_overtakes", |t| {
        claim_mut(t, 2, 3).info.priority = 1
    }),
    ("holders_are_compatible", |t| {
        insert_claim(
            t,
            claim_ref(2, 6),
            claim("gil", &[("a", Mode::Exclusive)], holding(10, 1)),
        );
    }),
    ("holders_are_compatible", |t| {
        insert_claim(
            t,
            claim_ref(2, 6),
            claim("gil", &[("s", Mode::Exclusive)], holding(10, 1)),
        );
    }),
    ("holders_are_compatible", |t| {
        insert_claim(
            t,
            claim_ref(2, 6),
            claim("gil", &[("p", Mode::Shared)], holding(10, 1)),
        );
    }),
    ("tokens_increase_with_grants", |t| {
        let holders = &mut t.locks.get_or_insert(&lock_name("s")).holders;
        holders.remove(&claim_ref(1, 2));
        insert_claim(
            t,
            claim_ref(1, 2),
            claim("bob", &[("s", Mode::Shared)], holding(3, 1)),
        );
    }),
    ("tokens_increase_with_grants", |t| {
        t.locks
            .get_or_insert(&lock_name("a"))
            .newest_tokens
            .exclusive = token(2);
    }),
    ("tokens_increase_with_grants", |t| {
        t.locks.get_or_insert(&lock_name("a")).newest_tokens.any = token(2);
    }),
    ("tokens_increase_with_grants", |t| {
        t.locks
            .get_or_insert(&lock_name("s"))
            .newest_tokens
            .exclusive = token(3);
    }),
    ("tokens_increase_with_grants", |t| {
        t.locks.get_or_insert(&lock_name("s")).newest_tokens.any = token(2);
    }),
    ("tokens_increase_with_grants", |t| {
        t.locks.get_or_insert(&lock_name("f")).newest_tokens.any = token(7);
    }),
    ("no_waiter_could_be_granted", |t| {
        insert_claim(
            t,
            claim_ref(2, 5),
            claim(
                "gil",
                &[("p", PERMIT(1, 4)), ("y", Mode::Shared)],
                waiting(1),
            ),
        );
        claim_mut(t, 2, 3).stage = waiting(0);
        let queue = &mut t.locks.get_or_insert(&lock_name("a")).queue;
        let eve = queue
            .remove(position(10, 1))
            .expect("inserted by valid_table()");
        queue.insert(QueuedClaim {
            position: position(10, 0),
            ..eve
        });
    }),
    ("no_waiter_could_be_granted", |t| {
        insert_claim(
            t,
            claim_ref(2, 5),
            claim("gil", &[("s", Mode::Shared)], waiting(3)),
        );
    }),
    ("no_deadlock_remains", |t| {
        insert_claim(
            t,
            claim_ref(1, 5),
            claim("bob", &[("y", Mode::Exclusive)], holding(10, 1)),
        );
        insert_claim(
            t,
            claim_ref(1, 6),
            claim("ann", &[("y", Mode::Exclusive)], waiting(3)),
        );
        insert_claim(
            t,
            claim_ref(1, 7),
            claim("bob", &[("a", Mode::Exclusive)], waiting(4)),
        );
    }),
    // An owner waits for itself, through a queue, and for permits.
    ("no_deadlock_remains", |t| {
        insert_claim(
            t,
            claim_ref(1, 5),
            claim("ann", &[("a", Mode::Exclusive)], waiting(3)),
        );
    }),
    ("no_deadlock_remains", |t| {
        insert_claim(
            t,
            claim_ref(2, 5),
            claim("fay", &[("y", Mode::Exclusive)], holding(10, 1)),
        );
        insert_claim(
            t,
            claim_ref(2, 6),
            claim("eve", &[("y", Mode::Exclusive)], waiting(3)),
        );
    }),
    ("no_deadlock_remains", |t| {
        insert_claim(
            t,
            claim_ref(2, 6),
            claim("dan", &[("p", PERMIT(2, 4))], waiting(3)),
        );
    }),
];

#[test]
fn a_valid_table_satisfies_every_invariant() {
    assert_eq!(check(&valid_table()), Ok(()));
    assert_eq!(check(&Table::default()), Ok(()));
}

#[test]
fn each_corruption_violates_its_invariant() {
    for (index, (invariant, corrupt)) in CORRUPTIONS.iter().enumerate() {
        let mut table = valid_table();
        corrupt(&mut table);
        let violation =
            check(&table).expect_err(&format!("corruption {index} must violate {invariant}"));
        assert_eq!(
            violation.invariant, *invariant,
            "corruption {index}: {violation}"
        );
    }
}

#[test]
fn each_invariant_has_a_corruption() {
    for (invariant, _) in INVARIANTS {
        assert!(
            CORRUPTIONS
                .iter()
                .any(|(corrupted, _)| corrupted == invariant),
            "no corruption violates {invariant}"
        );
    }
}

#[test]
fn waiting_for_permits_is_a_deadlock_only_if_no_holder_can_finish() {
    let mut table = valid_table();
    insert_claim(
        &mut table,
        claim_ref(1, 5),
        claim("gil", &[("p", PERMIT(1, 4))], holding(10, 1)),
    );
    insert_claim(
        &mut table,
        claim_ref(2, 6),
        claim("dan", &[("p", PERMIT(1, 4))], waiting(3)),
    );
    assert_eq!(
        check(&table),
        Ok(()),
        "gil can finish, and frees one permit for dan"
    );
    insert_claim(
        &mut table,
        claim_ref(1, 6),
        claim("gil", &[("x", Mode::Shared)], waiting(4)),
    );
    let violation = check(&table).expect_err("dan holds x, and gil the last permit but dan's own");
    assert_eq!(violation.invariant, "no_deadlock_remains");
}
