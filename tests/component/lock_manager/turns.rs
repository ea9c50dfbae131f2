//! A sidecar serves the waiters of its turn.

use sidelock_sidecar::lock_manager::state::{Completion, LockManagerConfig};
use sidelock_sidecar::service::{ClaimRequest, ClaimState};
use sidelock_table::Effect;
use sidelock_table::claim::{EndCause, Mode};
use sidelock_table::command::{DelegationReturn, Operation};
use sidelock_table::id::{OwnerId, Revision, Seq, TokenBlock};
use sidelock_table::reply::{DelegationGrant, Grant, OperationReply};

use crate::test_bench::{Bench, claim_ref, config, ms, request, token, waiting};

const WAIT_MS: u64 = 60_000;

fn open() -> Bench {
    let mut bench = Bench::with(LockManagerConfig {
        delegations_enabled: true,
        ..config()
    });
    bench.connect();
    bench.attach(&[]);
    bench.acknowledge();
    bench
}

fn of_owner(lock: &str, owner: usize) -> ClaimRequest {
    ClaimRequest {
        owner: OwnerId::parse(&format!("o{owner}")).ok(),
        ..waiting(lock, WAIT_MS)
    }
}

/// The claims `0` to `3` wait in the cluster's queue.
fn queued() -> (Bench, Vec<Seq>) {
    let mut bench = open();
    let seqs = (0..4).map(|number| {
        bench.claim_later(&number.to_string(), of_owner("a", number));
        bench.enqueue()
    });
    let seqs = seqs.collect();
    (bench, seqs)
}

/// The tokens are 10, 11 and so on.
fn start_turn(bench: &mut Bench, seqs: &[Seq]) {
    bench.revision += 1;
    bench.event(Effect::Delegated(DelegationGrant {
        grant: Grant {
            claim: claim_ref(seqs[0]),
            revision: Revision(bench.revision),
            tokens: vec![token(10)],
        },
        block: TokenBlock::new(11, seqs.len() as u64 - 1).expect("a block"),
        turn: seqs[1..].to_vec(),
    }));
}

fn served(bench: &mut Bench) -> Vec<(Seq, u64)> {
    bench.send();
    let served = bench.operations.iter().filter_map(|(_, it)| match it {
        Operation::ReportTurn(it) => it.next.map(|it| (it.claim, it.token.get())),
        _ => None,
    });
    served.collect()
}

fn returned(bench: &mut Bench) -> Option<DelegationReturn> {
    bench.send();
    bench.operations.iter().find_map(|(_, it)| match it {
        Operation::ReturnDelegation(it) => Some(it.clone()),
        _ => None,
    })
}

fn state(bench: &mut Bench, name: &str) -> ClaimState {
    bench.view(name).state
}

#[test]
fn a_turn_serves_its_waiters_in_order_without_a_reply_and_then_goes_back() {
    let (mut bench, seqs) = queued();
    start_turn(&mut bench, &seqs);
    bench.release("2");
    bench.claim_later("late", waiting("a", WAIT_MS));
    for (name, expected) in [("0", 10), ("1", 11)] {
        assert_eq!(bench.view(name).tokens, [token(expected)]);
        assert_eq!(state(&mut bench, "3"), ClaimState::Queued);
        assert!(matches!(bench.release(name), Completion::Ready(Ok(_))));
    }
    assert_eq!(served(&mut bench), [(seqs[1], 11), (seqs[3], 12)]);
    assert!(matches!(bench.release("3"), Completion::Pending(_)));
    let back = returned(&mut bench).expect("the turn is over");
    assert_eq!((back.newest_token, back.ended.len()), (Some(token(12)), 1));
    assert_eq!(state(&mut bench, "late"), ClaimState::Queued);
}

#[test]
fn only_claims_that_could_use_a_delegation_accept_a_turn() {
    let mut shared = waiting("a", WAIT_MS);
    shared.locks[0].mode = Mode::Shared;
    let plain = || waiting("a", WAIT_MS);
    for (request, expected) in [
        (plain(), true),
        (request("a"), false),
        (shared, true),
        (of_owner("a", 0), false),
        (
            ClaimRequest {
                min_hold: ms(10),
                ..plain()
            },
            false,
        ),
        (
            ClaimRequest {
                value: Some("v".into()),
                ..plain()
            },
            false,
        ),
    ] {
        let mut bench = open();
        bench.claim_granted("outer", of_owner("b", 0), 1);
        bench.claim_later("c", request);
        assert_eq!(bench.last_acquire().1.accepts_turn, expected);
    }
    let mut without_delegations = Bench::open();
    without_delegations.claim_later("c", plain());
    assert!(!without_delegations.last_acquire().1.accepts_turn);
}

#[test]
fn neighbouring_readers_of_a_turn_hold_together_and_each_end_is_reported() {
    let mut bench = open();
    let modes = [Mode::Exclusive, Mode::Shared, Mode::Shared, Mode::Exclusive];
    let seqs = (0..).zip(modes).map(|(number, mode)| {
        let mut request = of_owner("a", number);
        request.locks[0].mode = mode;
        bench.claim_later(&number.to_string(), request);
        bench.enqueue()
    });
    let seqs = Vec::from_iter(seqs);
    start_turn(&mut bench, &seqs);
    bench.release("0");
    assert_eq!(served(&mut bench), [(seqs[1], 11), (seqs[2], 12)]);
    bench.release("2");
    assert_eq!(state(&mut bench, "3"), ClaimState::Queued);
    bench.release("1");
    assert_eq!(served(&mut bench)[2], (seqs[3], 13));
    let ends = bench.operations.iter().filter_map(|(_, it)| match it {
        Operation::ReportTurn(it) => Some(it.ended.as_ref()?.token.get()),
        _ => None,
    });
    assert_eq!(Vec::from_iter(ends), [10, 12, 11]);
}

#[test]
fn a_turn_goes_on_if_its_first_claim_was_cancelled() {
    let (mut bench, seqs) = queued();
    bench.release("0");
    start_turn(&mut bench, &seqs);
    assert_eq!(bench.view("1").tokens, [token(11)]);
    bench.send();
    let (release, _) = bench.operations[4];
    bench.reply(release, OperationReply::Acknowledged);
    assert_eq!(bench.releases(), [(seqs[0], EndCause::Cancelled)]);
}

#[test]
fn a_kept_turn_whose_event_is_late_or_lost_is_released() {
    let (mut bench, seqs) = queued();
    bench.release("0");
    bench.send();
    let (release, _) = bench.operations[4];
    bench.reply(release, OperationReply::Acknowledged);
    start_turn(&mut bench, &seqs);
    assert_eq!(state(&mut bench, "1"), ClaimState::Queued);
    bench.send();
    let last = &bench.operations.last().expect("a release").1;
    assert!(matches!(last, Operation::Release(it) if it.claim == seqs[0] && !it.keeps_turn));
}

/// After a restart, a sidecar does not know which of its claims have accepted a turn.
#[test]
fn a_turn_that_a_plain_release_ends_is_not_used() {
    let mut bench = open();
    bench.claim_granted("outer", of_owner("b", 0), 1);
    let seqs = [0, 1].map(|number| {
        bench.claim_later(&number.to_string(), of_owner("a", number));
        bench.enqueue()
    });
    bench.release("0");
    start_turn(&mut bench, &seqs);
    assert_eq!(state(&mut bench, "1"), ClaimState::Queued);
}

#[test]
fn a_turn_ends_at_a_waiter_whose_owner_has_another_claim() {
    let (mut bench, seqs) = queued();
    start_turn(&mut bench, &seqs);
    bench.claim_later("nested", of_owner("b", 1));
    bench.release("0");
    assert_eq!(served(&mut bench), []);
    assert!(returned(&mut bench).is_some());
}

#[test]
fn a_turn_serves_nobody_after_a_recall_or_its_time() {
    for is_recalled in [true, false] {
        let (mut bench, seqs) = queued();
        start_turn(&mut bench, &seqs);
        match is_recalled {
            true => bench.event(Effect::Recalled {
                claim: claim_ref(seqs[0]),
                revision: Revision(bench.revision),
                usage_requested: false,
                requested_by: None,
            }),
            false => bench.pass(100),
        }
        assert_eq!(returned(&mut bench), None);
        bench.release("0");
        assert_eq!(served(&mut bench), []);
        assert_eq!(returned(&mut bench).expect("it is over").retained, []);
    }
}

#[test]
fn a_read_a_nested_claim_or_a_long_hold_ends_a_turn_but_not_its_holder() {
    let ends: [fn(&mut Bench, Seq); 3] = [
        |bench, seq| {
            bench.event(Effect::ResolveRequested {
                claim: claim_ref(seq),
            })
        },
        |bench, _| _ = bench.claim_later("nested", of_owner("b", 1)),
        |bench, _| bench.pass(200),
    ];
    for end in ends {
        let (mut bench, seqs) = queued();
        start_turn(&mut bench, &seqs);
        bench.release("0");
        end(&mut bench, seqs[0]);
        let back = returned(&mut bench).expect("it is over");
        assert_eq!(back.retained[0].token, token(11));
        assert_eq!(state(&mut bench, "1"), ClaimState::Granted);
        assert_eq!(state(&mut bench, "2"), ClaimState::Queued);
    }
}

/// Without the four first requests.
fn requested_again(bench: &mut Bench) -> Vec<String> {
    bench.send();
    let requests = bench.operations.iter().filter_map(|(_, it)| match it {
        Operation::Acquire(it) => Some(it.info.claim_id.to_string()),
        _ => None,
    });
    requests.skip(4).collect()
}

#[test]
fn a_waiter_that_the_cluster_no_longer_lists_is_requested_again() {
    let (mut bench, _) = queued();
    bench.disconnect();
    bench.revision += 1;
    bench.connect();
    bench.attach(&[]);
    assert_eq!(requested_again(&mut bench), ["0", "1", "2", "3"]);
}

#[test]
fn a_forced_break_ends_the_holder_of_a_turn_and_its_waiters_are_requested_again() {
    let (mut bench, seqs) = queued();
    start_turn(&mut bench, &seqs);
    bench.release("0");
    for seq in seqs {
        bench.event(Effect::ClaimEnded {
            claim: claim_ref(seq),
            revision: Revision(bench.revision + 1),
            cause: EndCause::Broken,
            cycle: Vec::new(),
        });
    }
    assert_eq!(state(&mut bench, "1"), ClaimState::Revoked);
    assert_eq!(requested_again(&mut bench), ["2", "3"]);
}
