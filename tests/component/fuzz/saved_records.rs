//! Random and damaged records in the state file of a sidecar. The next process must start with all readable records.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use sidelock::platform::clock::Instant;
use sidelock::sidecar::claims::claim::ClaimOutcome;
use sidelock::sidecar::cluster_client::cluster_identity::ClusterLineage;
use sidelock::sidecar::ids::StreamRef;
use sidelock::sidecar::lock_manager::state::{LockManager, LockManagerConfig};
use sidelock::sidecar::recovery::record::{
    LatestTokens, SavedClaim, SavedPhase, SavedRecord, SavedSession, SavedState,
};
use sidelock::sidecar::recovery::record_codec;
use sidelock::sidecar::service::{ClaimReason, ClaimRequest, ClaimState};
use sidelock::sidecar::session::safe_deadline::ClockMargin;
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::id::{ClaimId, Generation, LockName, Seq, SessionId, SessionKey, Token};
use sidelock::wire::state;

use crate::dice::Dice;
use crate::fuzz;

const NOW: Instant = Instant::from_boot(Duration::from_secs(1_000));

#[test]
fn no_record_that_can_be_read_panics_the_next_process() {
    fuzz!(2_000, |dice: Dice| resume(mangled(dice)));
}

fn mangled(mut dice: Dice) -> SavedState {
    let mut saved = SavedState::default();
    while !dice.is_empty() {
        let valid = record(&mut dice);
        let encoded = record_codec::encode(&valid);
        assert_eq!(record_codec::decode(encoded.clone()).as_ref(), Some(&valid));
        let mut bytes = encoded.encode_to_vec();
        if dice.once_in(2) {
            dice.mangle(&mut bytes);
        }
        let Ok(message) = state::Record::decode(&*bytes) else {
            continue;
        };
        if let Some(record) = record_codec::decode(message) {
            let again = record_codec::decode(record_codec::encode(&record));
            assert_eq!(again.as_ref(), Some(&record));
            saved.apply(record);
        }
    }
    saved
}

#[test]
fn random_bytes_in_the_state_file_do_not_panic_the_next_process() {
    fuzz!(100_000, |dice: Dice| {
        let message = state::Record::decode(dice.rest()).ok();
        if let Some(record) = message.and_then(record_codec::decode) {
            let mut saved = SavedState::default();
            saved.apply(record);
            resume(saved);
        }
    });
}

/// Starts a lock manager with this state, connects it and lets an hour pass.
fn resume(saved: SavedState) {
    let mut lock_manager = LockManager::resume(config(), saved, NOW);
    let stream = StreamRef { node: 0, number: 1 };
    lock_manager.add_stream(NOW, stream);
    // Times that are too late to be stored become the latest possible one.
    for record in lock_manager.snapshot_records(NOW) {
        assert!(record_codec::decode(record_codec::encode(&record)).is_some());
    }
    for seconds in [0, 1, 20, 60, 3_600] {
        let now = NOW + Duration::from_secs(seconds);
        lock_manager.advance(now);
        drop(lock_manager.list_claims(now, 100, None));
        drop(lock_manager.take_frame(now, stream));
        drop(lock_manager.take_records());
        drop(lock_manager.take_responses());
    }
}

pub fn config() -> LockManagerConfig {
    LockManagerConfig {
        node_count: 2,
        session_ttl: Duration::from_secs(10),
        identity: Arc::from("fuzzed"),
        clock_margin: ClockMargin {
            drift_max_ppm: 10_000,
            reserve: Duration::from_millis(100),
        },
        no_quorum_after: Duration::from_secs(3),
        name_prefix: Default::default(),
        delegations_enabled: true,
        persist_claims: true,
        memory: Default::default(),
        rng_seed: [7; 32],
    }
}

pub fn claim_id(dice: &mut Dice) -> ClaimId {
    ClaimId::parse(dice.pick(&["c1", "c2", "c3", "c4"])).expect("valid")
}

/// A record that a lock manager could have written.
pub fn record(dice: &mut Dice) -> SavedRecord {
    match dice.below(8) {
        0 => {
            let session = SavedSession {
                key: SessionKey(u128::from(dice.byte() % 3)),
                generation: Generation(dice.usual_or_any32(&[1, 2])),
                id: Some(SessionId(dice.usual_or_any(&[7]))).filter(|id| id.0 > 0),
            };
            SavedRecord::Session(
                session,
                ClusterLineage::of_id(dice.text(&["", "cluster"]).into()),
            )
        }
        1 => SavedRecord::ClaimRemoved(claim_id(dice)),
        2 => SavedRecord::LatestTokens(
            Seq(dice.usual_or_any(&[1, 2])),
            LatestTokens {
                any: Token::new(dice.usual_or_any(&[5, 6])),
                exclusive: Token::new(dice.usual_or_any(&[5, 6])),
            },
        ),
        _ => SavedRecord::Claim(Box::new(claim(dice))),
    }
}

fn claim(dice: &mut Dice) -> SavedClaim {
    SavedClaim {
        id: claim_id(dice),
        request: claim_request(dice),
        trace_id: Arc::from(""),
        ttl: Duration::from_millis(dice.usual_or_any(&[10_000])),
        queue: dice.once_in(2),
        requested_at: instant(dice),
        waited: dice
            .once_in(2)
            .then(|| Duration::from_micros(dice.usual_or_any(&[100]))),
        revision: dice.usual_or_any(&[1, 2]),
        seq: dice.once_in(2).then(|| Seq(dice.usual_or_any(&[1, 2, 3]))),
        delegation_seq: dice.once_in(2).then(|| Seq(dice.usual_or_any(&[1, 2]))),
        granted_locally: dice.once_in(2),
        is_bound: dice.once_in(4),
        unpublished_value: None,
        phase: match dice.below(3) {
            0 => SavedPhase::Queued,
            1 => SavedPhase::Held {
                tokens: tokens(dice),
                since: instant(dice),
                until: instant(dice),
            },
            _ => SavedPhase::Ended(ClaimOutcome {
                state: dice.pick(&[ClaimState::Released, ClaimState::Lost, ClaimState::Expired]),
                reason: dice.pick(&[
                    None,
                    Some(ClaimReason::TtlExpired),
                    Some(ClaimReason::Deleted),
                ]),
                tokens: tokens(dice),
                id_used_up: dice.once_in(2),
                release_at: dice.once_in(2).then(|| instant(dice)),
                forget_at: instant(dice),
            }),
        },
    }
}

pub fn claim_request(dice: &mut Dice) -> ClaimRequest {
    let locks = dice.below(2) + 1;
    let limit = dice.pick(&[3, 5]);
    ClaimRequest {
        locks: ["a", "b", "pool"][dice.below(2)..][..locks]
            .iter()
            .map(|name| LockRequest {
                name: LockName::parse(name).expect("valid"),
                mode: match dice.below(3) {
                    _ if *name == "pool" => Mode::Semaphore { permits: 1, limit },
                    0 => Mode::Shared,
                    _ => Mode::Exclusive,
                },
            })
            .collect(),
        ttl: Duration::from_millis(dice.pick(&[2_000, 10_000])),
        wait: Duration::from_millis(dice.pick(&[0, 0, 5_000])),
        queue: dice.once_in(4),
        value: dice.once_in(8).then(|| Arc::from("v")),
        priority: dice.pick(&[0, 0, 9]),
        min_hold: Duration::from_millis(dice.pick(&[0, 0, 500])),
        ..ClaimRequest::default()
    }
}

fn instant(dice: &mut Dice) -> Instant {
    Instant::from_boot(Duration::from_micros(
        dice.usual_or_any(&[990_000_000, 1_005_000_000]),
    ))
}

fn tokens(dice: &mut Dice) -> Vec<Token> {
    let raw: Vec<u64> = (0..dice.below(3))
        .map(|_| dice.usual_or_any(&[4, 5]))
        .collect();
    raw.into_iter().filter_map(Token::new).collect()
}
