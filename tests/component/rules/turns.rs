//! Turns in the lock table.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock_table::Table;
use sidelock_table::delegation::turns::{GROUPED_WAITERS_MAX, TURN_WAITERS_MAX};
use sidelock_table::id::*;
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::version::{Feature, NEWEST};
use sidelock_table::{claim::*, command::*, effect::*, reply::*};

use crate::delegations::{delegate, recalls, return_delegation, tokens};
use crate::test_table::{ClaimOptions, S, TRY, TestTable, WAIT, X, acquire, grants, name, permits};

/// The lock `a`, which a third pod holds.
struct Popular {
    test: TestTable,
    pods: Vec<SessionId>,
    holder: ClaimRef,
}

impl Popular {
    fn new(version: u32) -> Self {
        let (mut test, pods) = TestTable::with_sessions(3);
        test.apply(Command::SetTableVersion(version));
        let (holder, _) = test.granted(pods[2], &[("a", X)], TRY);
        Self { test, pods, holder }
    }

    fn join_with(
        &mut self,
        pod: usize,
        locks: &[(&str, Mode)],
        options: ClaimOptions,
    ) -> (ClaimRef, Vec<Effect>) {
        let session = self.pods[pod];
        let seq = self.test.seqs.get(&session).copied().unwrap_or(0) + 1;
        let mut operation = acquire(seq, locks, options);
        if let Operation::Acquire(acquire) = &mut operation {
            acquire.accepts_turn = true;
        }
        let (_, effects) = self.test.operate(session, operation);
        (
            ClaimRef {
                session,
                seq: Seq(seq),
            },
            effects,
        )
    }

    fn join(&mut self, pods: &[usize]) -> Vec<ClaimRef> {
        let join = |pod: &usize| self.join_with(*pod, &[("a", X)], WAIT).0;
        pods.iter().map(join).collect()
    }

    fn release(&mut self, claim: ClaimRef, keeps_turn: bool) -> (OperationReply, Vec<Effect>) {
        let release = Release {
            claim: claim.seq,
            cause: EndCause::Released,
            waited_ms: 0,
            held_ms: 0,
            keeps_turn,
        };
        self.test
            .operate(claim.session, Operation::Release(release))
    }

    /// Releases the first holder. `None` if a plain grant follows.
    fn start(&mut self) -> Option<DelegationGrant> {
        turn_in(&self.release(self.holder, false).1)
    }

    fn hand_over(&mut self, turn: &DelegationGrant, next: ClaimRef, token: Token) -> Vec<Effect> {
        let shown = self.test.table.lock_view(&name("a")).holders.remove(0);
        let ended = EndedClaim {
            info: shown.info,
            mode: X,
            token: shown.token,
            cause: EndCause::Released,
            waited_ms: 7,
            granted_at_ms: 0,
            held_ms: 5,
        };
        let report = TurnReport {
            turn: turn.grant.claim.seq,
            turn_age_ms: 5,
            ended: Some(ended),
            next: Some(ServedWaiter {
                claim: next.seq,
                token,
                waited_ms: 12,
            }),
        };
        let session = turn.grant.claim.session;
        self.test.operate(session, Operation::ReportTurn(report)).1
    }

    fn end(&mut self, turn: &DelegationGrant) -> Vec<Effect> {
        let claim = turn.grant.claim;
        self.test
            .operate(claim.session, return_delegation(claim, None, Vec::new()))
            .1
    }

    fn queue(&self) -> Vec<ClaimRef> {
        let lock = self.test.table.lock(&name("a")).expect("a lock");
        lock.queue.claims().copied().collect()
    }

    fn group(&mut self) {
        let policy = Policy {
            groups_waiters: true,
            ..Policy::default()
        };
        self.test.policy("a", policy);
    }
}

fn turn_in(effects: &[Effect]) -> Option<DelegationGrant> {
    effects.iter().find_map(|effect| match effect {
        Effect::Delegated(it) => Some(it.clone()),
        _ => None,
    })
}

fn seqs(claims: &[ClaimRef]) -> Vec<Seq> {
    claims.iter().map(|it| it.seq).collect()
}

#[test]
fn a_turn_covers_the_neighbours_in_the_queue_which_keep_their_places() {
    let mut lock = Popular::new(NEWEST);
    let waiters = lock.join(&[0, 0, 0, 1, 0]);
    let turn = lock.start().expect("a turn");
    assert_eq!(
        (turn.grant.claim, &turn.turn),
        (waiters[0], &seqs(&waiters[1..3]))
    );
    assert_eq!(turn.block.len(), 2);
    assert_eq!(lock.queue(), waiters[1..]);
    assert_eq!(recalls(&lock.join_with(1, &[("a", X)], WAIT).1), []);
    let objects = || lock.test.table.objects();
    assert!(
        Table::load(objects())
            .expect("a table")
            .objects()
            .eq(objects())
    );

    lock.hand_over(&turn, waiters[1], tokens(turn.block)[0]);
    assert_eq!(
        grants(&lock.end(&turn)),
        [waiters[2]],
        "a turn that ends early costs no place"
    );
}

#[test]
fn history_and_views_show_each_holder_of_a_turn() {
    let mut lock = Popular::new(NEWEST);
    let waiters = lock.join(&[0, 0, 0]);
    let turn = lock.start().expect("a turn");
    let token = tokens(turn.block)[0];
    let before = lock.test.table.counters().revision;
    lock.hand_over(&turn, waiters[1], token);

    let view = lock.test.table.lock_view(&name("a"));
    assert_eq!(
        (
            view.holders[0].info.claim_id.as_str(),
            view.holders[0].token
        ),
        ("c2", token)
    );
    assert_eq!(
        lock.test.verify("a", turn.grant.tokens[0].get()),
        (false, false)
    );
    let records = lock.test.table.history().take_while(|(at, _)| *at > before);
    let records: Vec<_> = records
        .map(|(_, it)| (it.info.claim_id.as_str(), it.event.clone()))
        .collect();
    let ended = HistoryEvent::Ended {
        tokens: turn.grant.tokens.clone().into(),
        cause: EndCause::Released,
        waited_ms: Some(7),
        held_ms: Some(5),
        note: "".into(),
    };
    let granted = HistoryEvent::Granted {
        tokens: [token].into(),
    };
    assert_eq!(records, [("c2", granted), ("c1", ended)]);
}

#[test]
fn only_claims_for_one_plain_lock_that_accept_it_are_part_of_a_turn() {
    let others: [&[(&str, Mode)]; 2] = [&[("a", permits(1, 2))], &[("a", X), ("b", X)]];
    for locks in others.map(Some).into_iter().chain([None]) {
        let mut lock = Popular::new(NEWEST);
        lock.group();
        lock.join(&[0]);
        match locks {
            Some(locks) => _ = lock.join_with(0, locks, WAIT),
            None => _ = lock.test.queued(lock.pods[0], &[("a", X)], WAIT),
        }
        lock.join(&[0]);
        assert_eq!(lock.start(), None, "{locks:?}");
    }
}

#[test]
fn no_turn_begins_before_finalize_or_where_delegations_are_off() {
    let off = [
        Policy {
            delegation_disabled: true,
            ..Policy::default()
        },
        Policy {
            lock_delay_ms: 1_000,
            ..Policy::default()
        },
    ];
    let old = (Feature::Turns.since() - 1, Policy::default());
    for (version, policy) in off.map(|it| (NEWEST, it)).into_iter().chain([old]) {
        let mut lock = Popular::new(version);
        lock.test.policy("a", policy);
        lock.join(&[0, 0]);
        assert_eq!(lock.start(), None);
    }
}

#[test]
fn only_a_higher_priority_recalls_a_turn() {
    for (own, other) in [(0, 1), (1, 0)] {
        let mut lock = Popular::new(NEWEST);
        let with = |priority| ClaimOptions { priority, ..WAIT };
        let waiters = [0; 2].map(|pod| lock.join_with(pod, &[("a", X)], with(own)).0);
        let turn = lock.start().expect("a turn");
        let (late, effects) = lock.join_with(1, &[("a", X)], with(other));
        assert_eq!(recalls(&effects).len(), usize::from(other > own));
        let next = if other > own { late } else { waiters[1] };
        assert_eq!(grants(&lock.end(&turn)), [next]);
    }
}

/// Serves a long queue with several priorities. Returns the order of the grants, and how many the table has made itself.
fn serve_all(seed: u64, version: u32) -> (Vec<ClaimRef>, usize) {
    let (mut lock, mut rng) = (Popular::new(version), StdRng::seed_from_u64(seed));
    for _ in 0..300 {
        let (pod, priority) = (
            rng.random_ratio(1, 40),
            [0, 1, 2, 2, 2][rng.random_range(0..5)],
        );
        lock.join_with(pod.into(), &[("a", X)], ClaimOptions { priority, ..WAIT });
    }
    let (mut order, mut commits) = (Vec::new(), 0);
    let mut effects = lock.release(lock.holder, false).1;
    loop {
        if let Some(turn) = turn_in(&effects) {
            order.push(turn.grant.claim);
            for (seq, token) in turn.turn.iter().zip(tokens(turn.block)) {
                let next = ClaimRef {
                    seq: *seq,
                    ..turn.grant.claim
                };
                lock.hand_over(&turn, next, token);
                order.push(next);
            }
            effects = lock.end(&turn);
        } else if let [next] = grants(&effects)[..] {
            order.push(next);
            effects = lock.release(next, false).1;
        } else {
            return (order, commits);
        }
        commits += 1;
    }
}

#[test]
fn turns_grant_in_the_same_order_as_single_hand_overs() {
    for seed in 0..4 {
        let (expected, single) = serve_all(seed, Feature::Turns.since() - 1);
        let (order, commits) = serve_all(seed, NEWEST);
        assert_eq!((order, single), (expected, 300), "seed {seed}");
        // Most turns end at a promotion.
        assert!(commits < single / 2, "seed {seed}: {commits} commits");
    }
}

#[test]
fn a_turn_outlasts_the_cancellation_of_its_first_claim() {
    let mut lock = Popular::new(NEWEST);
    let waiters = lock.join(&[0, 0, 1]);
    lock.start().expect("a turn");
    assert_eq!(
        lock.release(waiters[0], true),
        (OperationReply::Acknowledged, Vec::new())
    );
    assert!(lock.test.table.is_turn(waiters[0]));
    assert_eq!(grants(&lock.release(waiters[0], false).1), [waiters[1]]);
    assert_eq!(
        grants(&lock.release(waiters[1], true).1),
        [waiters[2]],
        "a plain grant ends"
    );
}

fn force(lock: &mut Popular) -> Vec<Effect> {
    let (_, effects) = lock.test.apply(Command::Break(BreakLock {
        lock: name("a"),
        reason: "stuck".into(),
        force: true,
        operator: "admin".into(),
    }));
    effects
}

#[test]
fn a_forced_break_takes_the_unreported_waiters_of_a_turn_out_of_the_queue() {
    let mut lock = Popular::new(NEWEST);
    let waiters = lock.join(&[0, 0, 0, 0, 1, 0]);
    let turn = lock.start().expect("a turn");
    lock.hand_over(&turn, waiters[1], tokens(turn.block)[0]);
    let effects = force(&mut lock);
    let ended = effects.iter().filter_map(|it| match it {
        Effect::ClaimEnded { claim, .. } => Some(*claim),
        _ => None,
    });
    assert_eq!(Vec::from_iter(ended), [waiters[0], waiters[2], waiters[3]]);
    assert_eq!(grants(&effects), [waiters[4]]);
    assert_eq!(grants(&lock.release(waiters[4], false).1), [waiters[5]]);
}

#[test]
fn a_served_waiter_that_a_break_has_missed_keeps_no_later_grant() {
    let mut lock = Popular::new(NEWEST);
    lock.join(&[0, 0]);
    let turn = lock.start().expect("a turn");
    let waiters = lock.join(&[0, 1]);
    assert_eq!(grants(&force(&mut lock)), [waiters[0]]);
    let token = tokens(turn.block)[0];
    assert_eq!(
        grants(&lock.hand_over(&turn, waiters[0], token)),
        [waiters[1]]
    );
    assert_eq!(lock.test.verify("a", token.get()), (false, false));
    let granted = HistoryEvent::Granted {
        tokens: [token].into(),
    };
    let mut history = lock.test.table.history();
    assert!(history.any(|(_, it)| it.claim == waiters[0] && it.event == granted));
}

#[test]
fn a_turn_has_the_readers_between_its_writers() {
    let mut lock = Popular::new(NEWEST);
    let waiters = [X, S, S, X, S].map(|mode| lock.join_with(0, &[("a", mode)], WAIT).0);
    let turn = lock.start().expect("a turn");
    assert_eq!(turn.turn, seqs(&waiters[1..4]));
    for (next, token) in waiters[1..4].iter().zip(tokens(turn.block)) {
        lock.hand_over(&turn, *next, token);
    }
    assert_eq!(grants(&lock.end(&turn)), [waiters[4]]);

    let mut lock = Popular::new(NEWEST);
    for mode in [S, X, X] {
        lock.join_with(0, &[("a", mode)], WAIT);
    }
    assert_eq!(lock.start(), None, "a reader begins no turn");
}

#[test]
fn verify_leaves_a_turn_alone_that_cannot_have_issued_the_token() {
    let mut lock = Popular::new(NEWEST);
    let waiters = lock.join(&[0, 0]);
    let earlier = lock.test.table.lock_view(&name("a")).holders[0].token;
    let turn = lock.start().expect("a turn");
    for (token, expected) in [(earlier, &[][..]), (tokens(turn.block)[0], &waiters[..1])] {
        let mut delegations = vec![waiters[0]];
        lock.test
            .table
            .keep_delegations_for_token(&name("a"), token, &mut delegations);
        assert_eq!(delegations, expected);
    }
}

#[test]
fn a_hand_over_with_a_wrong_token_or_waiter_changes_no_holder() {
    let mut lock = Popular::new(NEWEST);
    let waiters = lock.join(&[0, 0, 0, 0]);
    lock.test.granted(lock.pods[1], &[("b", X)], TRY);
    let (elsewhere, _) = lock.join_with(0, &[("b", X)], WAIT);
    let turn = lock.start().expect("a turn");
    let own = tokens(turn.block);
    lock.hand_over(&turn, waiters[1], own[1]);
    let beyond = Token::new(own[2].get() + 1).expect("a token");
    for (next, token) in [
        (waiters[2], own[0]),
        (waiters[3], beyond),
        (elsewhere, own[2]),
        (waiters[0], own[2]),
    ] {
        lock.hand_over(&turn, next, token);
        assert_eq!(lock.test.verify("a", own[1].get()), (true, true));
    }
}

#[test]
fn a_policy_lets_a_turn_take_later_waiters_up_to_a_limit() {
    let mut lock = Popular::new(NEWEST);
    lock.group();
    let first = lock.join(&[0, 0, 1]);
    let later = lock.join(&[0; GROUPED_WAITERS_MAX + 1]);
    let turn = lock.start().expect("a turn");
    assert_eq!(
        turn.turn,
        seqs(&[&first[1..2], &later[..GROUPED_WAITERS_MAX]].concat())
    );
    lock.hand_over(&turn, first[1], tokens(turn.block)[0]);
    assert_eq!(grants(&lock.end(&turn)), [first[2]]);
}

#[test]
fn a_turn_looks_at_a_limited_number_of_waiters() {
    let mut lock = Popular::new(NEWEST);
    lock.join(&[0; TURN_WAITERS_MAX + 2]);
    assert_eq!(lock.start().expect("a turn").turn.len(), TURN_WAITERS_MAX);
}

#[test]
fn verify_needs_only_the_delegations_that_can_change_its_answer() {
    for mode in [S, permits(1, 10)] {
        let (mut test, pods) = TestTable::with_sessions(3);
        let (_, plain) = test.granted(pods[0], &[("a", mode)], TRY);
        let (own, granted) = delegate(&mut test, pods[1], "a", mode);
        delegate(&mut test, pods[2], "a", mode);
        let (exclusive, _) = delegate(&mut test, pods[2], "b", X);
        let needed = |lock, token| {
            let mut delegations = test.table.delegations_of(&name(lock));
            test.table
                .keep_delegations_for_token(&name(lock), token, &mut delegations);
            delegations
        };
        let plain = Token::new(plain[0]).expect("a token");
        assert_eq!(needed("a", plain), []);
        assert_eq!(needed("a", granted.grant.tokens[0]), [own]);
        assert_eq!(needed("a", tokens(granted.block)[9]), [own]);
        assert_eq!(needed("b", plain), [exclusive]);
    }
}
