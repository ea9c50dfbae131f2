//! Generates frames from a cluster to a sidecar. Many contradict what the sidecar has sent.

use sidelock::wire::v1;

use crate::dice::Dice;
use crate::sidecar_frames;

pub const SESSION: u64 = 7;

/// The numbers that the sidecar has sent so far.
#[derive(Debug, Default)]
pub struct ReceivedFrames {
    pub seqs: Vec<u64>,
    pub renewals: Vec<u64>,
    pub queries: Vec<u64>,
    pub revision: u64,
    /// Whether sessions, operations and renewals may have the greatest possible numbers.
    pub extreme_numbers: bool,
}

pub fn frame(dice: &mut Dice, received: &mut ReceivedFrames) -> v1::CoreFrame {
    received.revision += 1;
    v1::CoreFrame {
        last_commit: None,
        lapsed_credential: String::new(),
        socket_addresses: std::collections::BTreeMap::new(),
        cluster_id: "cluster".to_owned(),
        from: 1,
        identity: "sidecar".to_owned(),
        leader: dice.once_in(16).then(|| leader(dice)),
        attached: dice.once_in(4).then(|| attached(dice, received)),
        renewals: (0..dice.below(2))
            .map(|_| renewed(dice, received))
            .collect(),
        replies: (0..dice.below(3)).map(|_| reply(dice, received)).collect(),
        events: (0..dice.below(3)).map(|_| event(dice, received)).collect(),
        queries: (0..dice.below(2)).map(|_| answer(dice, received)).collect(),
        wait_reports: Vec::new(),
        closed_locks: received
            .revision
            .is_multiple_of(4)
            .then(v1::ClosedLocks::default),
        // The connection and the driver handle these; they never reach the lock manager.
        trust_bundle: bytes::Bytes::new(),
        members: None,
        policies: None,
        policy_changes: None,
        fleet_digest: 0,
        sidecar_count: 0,
        overloaded: false,
        predecessors: Vec::new(),
        restored_at: 0,
        region: String::new(),
        fleet: None,
    }
}

pub fn leader(dice: &mut Dice) -> v1::Leader {
    v1::Leader {
        id: 1,
        address: String::new(),
        term: dice.usual_or_any(&[1]),
        serving: !dice.once_in(8),
        quorum_silence_ms: dice.usual_or_any32(&[0]),
        open_failed: dice.once_in(8),
        slow: dice.once_in(8),
        slow_disk_node: dice.usual_or_any(&[0, 1]),
    }
}

fn attached(dice: &mut Dice, received: &ReceivedFrames) -> v1::Attached {
    let last = received.seqs.iter().max().copied().unwrap_or(0);
    let claims = (0..dice.below(3)).map(|_| v1::AttachedClaim {
        claim: dice.usual_or_any(&received.seqs),
        claim_id: dice.text(&["c1", "c2"]),
        tokens: tokens(dice),
        break_requested: dice.once_in(8),
        block: dice.once_in(2).then(|| block(dice)),
        recalled: dice.once_in(2),
        usage_requested: dice.once_in(2),
    });
    let mut claims: Vec<_> = claims.collect();
    if !dice.once_in(4) {
        claims.sort_by_key(|claim| claim.claim);
    }
    v1::Attached {
        session: dice.usual_or_any(&[SESSION, SESSION, SESSION, 8]).max(1),
        generation: if received.extreme_numbers {
            dice.usual_or_any32(&[1])
        } else {
            1
        },
        ttl_ms: dice.usual_or_any32(&[10_000]),
        last_seq: if received.extreme_numbers {
            dice.usual_or_any(&[last])
        } else {
            last
        },
        last_renewal: if received.extreme_numbers {
            dice.usual_or_any(&[0])
        } else {
            0
        },
        revision: dice.usual_or_any(&[received.revision]),
        claims,
        unknown: false,
        more: false,
    }
}

fn renewed(dice: &mut Dice, received: &ReceivedFrames) -> v1::RenewalReply {
    use v1::renewal_reply::Outcome;
    let outcome = match dice.below(12) {
        0 => Outcome::UnknownSession(true),
        1 => Outcome::Superseded(true),
        2 => Outcome::NotLeader(true),
        3 => Outcome::RestingTtlMs(dice.usual_or_any32(&[10_000])),
        _ => Outcome::RenewedTtlMs(dice.usual_or_any32(&[10_000])),
    };
    v1::RenewalReply {
        session: dice.usual_or_any(&[SESSION]),
        number: dice.usual_or_any(&received.renewals),
        outcome: Some(outcome),
    }
}

fn reply(dice: &mut Dice, received: &ReceivedFrames) -> v1::OperationReply {
    use v1::operation_reply::Outcome;
    let outcome = match dice.below(24) {
        0..=4 => Outcome::Granted(granted(dice, received)),
        5..=7 => Outcome::Delegated(delegated(dice, received)),
        8..=9 => Outcome::Queued(v1::Queued {
            revision: dice.usual_or_any(&[received.revision]),
            ahead: dice.usual_or_any32(&[1]),
            blocked_by: None,
        }),
        10..=11 => Outcome::Refused(refusal(dice)),
        12..=13 => Outcome::Ended(v1::Ended {
            revision: dice.usual_or_any(&[received.revision]),
            previous_state: dice.usual_or_any32(&[1, 2, 3]).cast_signed(),
        }),
        14..=15 => Outcome::Returned(v1::Returned {
            revision: dice.usual_or_any(&[received.revision]),
            is_retained: dice.once_in(2),
        }),
        16..=17 => Outcome::Refilled(v1::Refilled {
            block: dice.once_in(2).then(|| block(dice)),
        }),
        18 => Outcome::ValueSet(true),
        19 => Outcome::Acknowledged(v1::Acknowledged {}),
        20 => Outcome::Forgotten(v1::Forgotten {}),
        21 => Outcome::GapExpected(dice.usual_or_any(&received.seqs)),
        22 => Outcome::NotLeader(true),
        _ if dice.once_in(4) => Outcome::UnknownSession(true),
        _ => Outcome::Closed(v1::Closed {}),
    };
    v1::OperationReply {
        seq: dice.usual_or_any(&received.seqs),
        outcome: Some(outcome),
        delegation_unearned: received.seqs.len() % 4 == 3,
    }
}

fn event(dice: &mut Dice, received: &ReceivedFrames) -> v1::Event {
    use v1::event::Event as Wire;
    let claim = dice.usual_or_any(&received.seqs);
    let revision = dice.usual_or_any(&[received.revision]);
    let event = match dice.below(12) {
        0..=1 => Wire::Granted(granted(dice, received)),
        2..=3 => Wire::Delegated(delegated(dice, received)),
        4 => Wire::ClaimEnded(v1::ClaimEnded {
            claim,
            revision,
            cause: dice.usual_or_any32(&[8, 9]).cast_signed(),
            cycle: Vec::new(),
        }),
        5 => Wire::BreakRequested(v1::BreakRequested { claim, revision }),
        6..=8 => Wire::Recalled(v1::Recalled {
            claim,
            revision,
            usage_requested: dice.once_in(2),
            requested_by: dice.once_in(2).then(|| v1::ClaimSummary {
                info: Some(v1::ClaimInfo {
                    claim_id: dice.text(&["c1"]),
                    owner: dice.text(&["c1"]),
                    ..v1::ClaimInfo::default()
                }),
                ..v1::ClaimSummary::default()
            }),
        }),
        9 => Wire::ResolveRequested(v1::ResolveRequested { claim }),
        10 => Wire::Refused(v1::Refused {
            claim,
            revision,
            refusal: Some(refusal(dice)),
        }),
        _ => Wire::SessionEnded(v1::SessionEnded {
            session: dice.usual_or_any(&[8, 8, 8, SESSION]),
            cause: 6,
        }),
    };
    v1::Event { event: Some(event) }
}

fn answer(dice: &mut Dice, received: &ReceivedFrames) -> v1::QueryReply {
    use v1::query_reply::Reply;
    let lock = v1::Lock {
        name: dice.text(&sidecar_frames::LOCKS),
        revision: dice.usual_or_any(&[received.revision]),
        ..v1::Lock::default()
    };
    let reply = match dice.below(6) {
        0 => Reply::Lock(lock),
        1 => Reply::Locks(v1::Locks {
            locks: vec![lock],
            next_after: String::new(),
        }),
        2 => Reply::Verified(v1::Verified {
            current: true,
            held: true,
            newest: Some(dice.usual_or_any(&[4])),
        }),
        3 => Reply::Broken(v1::Broken {
            outcome: dice.usual_or_any32(&[1]).cast_signed(),
            lease_left_ms: dice.once_in(2).then(|| dice.usual_or_any32(&[1000])),
        }),
        4 => Reply::Diagnostic(v1::DiagnosticResult {
            view: Some(v1::diagnostic_result::View::LockExplanation(
                v1::LockExplanation {
                    name: dice.text(&sidecar_frames::LOCKS),
                    ..v1::LockExplanation::default()
                },
            )),
        }),
        _ => Reply::Error(dice.usual_or_any32(&[1, 2, 3, 4, 5]).cast_signed()),
    };
    v1::QueryReply {
        id: dice.usual_or_any(&received.queries),
        linearizable: dice.once_in(2),
        age_ms: dice.usual_or_any32(&[10]),
        reply: Some(reply),
    }
}

fn granted(dice: &mut Dice, received: &ReceivedFrames) -> v1::Granted {
    v1::Granted {
        claim: dice.usual_or_any(&received.seqs),
        revision: dice.usual_or_any(&[received.revision]),
        tokens: tokens(dice),
    }
}

fn delegated(dice: &mut Dice, received: &ReceivedFrames) -> v1::Delegated {
    v1::Delegated {
        grant: Some(granted(dice, received)),
        block: Some(block(dice)),
        turn: (0..dice.below(4))
            .map(|_| granted(dice, received).claim)
            .collect(),
    }
}

fn block(dice: &mut Dice) -> v1::TokenBlock {
    v1::TokenBlock {
        first: dice.usual_or_any(&[10, 20]),
        len: dice.usual_or_any(&[0, 1, 3]),
    }
}

fn tokens(dice: &mut Dice) -> Vec<u64> {
    let count = dice.pick(&[1, 1, 1, 0, 2]);
    (0..count).map(|_| dice.usual_or_any(&[4, 5, 6])).collect()
}

fn refusal(dice: &mut Dice) -> v1::Refusal {
    use v1::refusal::Refusal as Wire;
    let lock = dice.text(&sidecar_frames::LOCKS);
    v1::Refusal {
        refusal: Some(match dice.below(4) {
            0 => Wire::LockDelay(v1::LockDelay {
                lock,
                delay_ms: dice.usual_or_any32(&[50]),
            }),
            1 => Wire::SemaphoreLimit(v1::SemaphoreLimit {
                lock,
                limit: dice.usual_or_any32(&[3]),
            }),
            2 => Wire::QueueFull(v1::QueueFull {
                lock,
                waiters_max: dice.usual_or_any32(&[1]),
                policy: String::new(),
                consents: dice.once_in(2),
            }),
            _ => Wire::Invalid(lock),
        }),
    }
}
