//! Converts records of the state directory to the messages of `state.proto` and back.

use std::time::Duration;

use prost::Message;

use super::record::{LatestTokens, SavedClaim, SavedPhase, SavedRecord, SavedSession};
use crate::claims::claim::ClaimOutcome;
use crate::cluster_client::cluster_identity::ClusterLineage;
use crate::service::{ClaimReason, ClaimRequest, ClaimState};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::ClaimInfo;
use sidelock_table::command::Acquire;
use sidelock_table::duration::millis;
use sidelock_table::id::{ClaimId, Generation, Seq, SessionId, SessionKey, Token};
use sidelock_wire::state::record::Newer;
use sidelock_wire::{first_format, state, v1};

/// States by number. Append only.
const STATES: &[ClaimState] = &[
    ClaimState::Released,
    ClaimState::Expired,
    ClaimState::Lost,
    ClaimState::Cancelled,
    ClaimState::Revoked,
];
/// Reasons by number, from 1. Append only.
const REASONS: &[ClaimReason] = &[
    ClaimReason::TtlExpired,
    ClaimReason::StreamClosed,
    ClaimReason::SessionExpired,
    ClaimReason::SessionLost,
    ClaimReason::WaitTimeout,
    ClaimReason::CallerGone,
    ClaimReason::Unattended,
    ClaimReason::Deleted,
    ClaimReason::Deadlock,
    ClaimReason::Broken,
    ClaimReason::DeadlinePassed,
    ClaimReason::Refused,
    ClaimReason::Draining,
    ClaimReason::DeletedBeforeClaimed,
    ClaimReason::MaxHold,
    ClaimReason::ClusterRestored,
];

/// Release 0.1.0 knows the reasons up to this number, and takes a file with others for damaged.
const OLD_REASONS_MAX: u32 = 14;

/// A record as a message.
pub fn encode(record: &SavedRecord) -> state::Record {
    use state::record::Record as Wire;
    let record = match record {
        SavedRecord::Session(session, lineage) => Wire::Session(state::Session {
            key: session.key.0.to_be_bytes().to_vec(),
            generation: session.generation.0,
            id: session.id.map_or(0, |id| id.0),
            cluster_id: lineage.id.to_string(),
            first_ancestor: lineage.first_ancestor.to_string(),
            restored_at: lineage.restored_at,
        }),
        SavedRecord::Claim(claim) if claim.request.is_durable => {
            return encode_newer(Newer::DurableClaim(encode_claim(claim)));
        }
        SavedRecord::Attempt(id, attempt) => {
            return encode_newer(Newer::Attempt(state::Attempt {
                claim_id: id.to_string(),
                number: *attempt,
            }));
        }
        SavedRecord::Claim(claim) => Wire::Claim(encode_claim(claim)),
        SavedRecord::ClaimRemoved(id) => Wire::ClaimRemoved(id.to_string()),
        SavedRecord::LatestTokens(delegation, newest) => Wire::LatestTokens(state::LatestTokens {
            delegation: delegation.0,
            any: newest.any.map(Token::get),
            exclusive: newest.exclusive.map(Token::get),
        }),
    };
    state::Record {
        record: Some(record),
        newer: None,
    }
}

/// Earlier releases read the record as the tokens of delegation 0, which does not exist.
fn encode_newer(newer: Newer) -> state::Record {
    state::Record {
        record: Some(state::record::Record::LatestTokens(
            state::LatestTokens::default(),
        )),
        newer: Some(newer),
    }
}

fn decode_newer(newer: Newer) -> Option<SavedRecord> {
    Some(match newer {
        Newer::Attempt(attempt) => {
            SavedRecord::Attempt(ClaimId::parse(&attempt.claim_id).ok()?, attempt.number)
        }
        Newer::DurableClaim(claim) => {
            let mut claim = decode_claim(claim)?;
            claim.request.is_durable = true;
            SavedRecord::Claim(Box::new(claim))
        }
    })
}

/// An encoded message of today's format or of the first one as a record. Only claims differ, and no claim is valid in both.
pub(super) fn decode_bytes(bytes: &[u8]) -> Option<SavedRecord> {
    let current = state::Record::decode(bytes).ok().and_then(decode);
    current.or_else(|| decode(first_format::decode_state_record(bytes).ok()?))
}

/// A message as a record. `None` if this version does not write such a message.
pub fn decode(record: state::Record) -> Option<SavedRecord> {
    use state::record::Record as Wire;
    if let Some(newer) = record.newer {
        return decode_newer(newer);
    }
    Some(match record.record? {
        Wire::Origin(_) => return None,
        Wire::Session(session) => {
            let saved = SavedSession {
                key: SessionKey(u128::from_be_bytes(session.key.try_into().ok()?)),
                generation: Generation(session.generation),
                id: Some(SessionId(session.id)).filter(|id| id.0 > 0),
            };
            let lineage = ClusterLineage {
                id: session.cluster_id.into(),
                first_ancestor: session.first_ancestor.into(),
                restored_at: session.restored_at,
            };
            SavedRecord::Session(saved, lineage)
        }
        Wire::Claim(claim) => SavedRecord::Claim(Box::new(decode_claim(claim)?)),
        Wire::ClaimRemoved(id) => SavedRecord::ClaimRemoved(ClaimId::parse(&id).ok()?),
        Wire::LatestTokens(newest) => SavedRecord::LatestTokens(
            Seq(newest.delegation),
            LatestTokens {
                any: newest.any.and_then(Token::new),
                exclusive: newest.exclusive.and_then(Token::new),
            },
        ),
    })
}

fn encode_claim(claim: &SavedClaim) -> state::Claim {
    use state::claim::Stage;
    let request = &claim.request;
    let (tokens, phase) = match &claim.phase {
        SavedPhase::Queued => (&[][..], Stage::Waiting(state::Waiting {})),
        SavedPhase::Held {
            tokens,
            since,
            until,
        } => {
            let held = state::Held {
                since_us: encode_instant(*since),
                until_us: encode_instant(*until),
            };
            (tokens.as_slice(), Stage::Held(held))
        }
        SavedPhase::Ended(ended) => {
            let reason = ended.reason;
            let reason = reason.map_or(0, |reason| number_of(REASONS, &reason) + 1);
            let is_new = reason > OLD_REASONS_MAX;
            let wire = state::Ended {
                state: number_of(STATES, &ended.state),
                reason: if is_new { 0 } else { reason },
                newer_reason: if is_new { reason } else { 0 },
                id_used_up: ended.id_used_up,
                release_at_us: ended.release_at.map(encode_instant),
                forget_at_us: encode_instant(ended.forget_at),
            };
            (ended.tokens.as_slice(), Stage::Ended(wire))
        }
    };
    state::Claim {
        acquire: Some(v1::Acquire {
            info: Some((&request.claim_info(&claim.id, &claim.trace_id)).into()),
            locks: request.locks.iter().map(v1::LockRequest::from).collect(),
            wait: request.queue,
            metadata: request.metadata.clone(),
            value: request.value.as_deref().map(str::to_owned),
            accepts_turn: false,
        }),
        has_owner: request.owner.is_some(),
        requested_ttl_ms: millis(request.ttl),
        wait_ms: millis(request.wait),
        min_hold_ms: millis(request.min_hold),
        hold_max_ms: request.hold_max.map(millis),
        stated_hold_max_ms: request.stated_hold_max.map(millis),
        is_default_ttl: request.is_default_ttl,
        is_resumable: request.is_resumable,
        ttl_ms: millis(claim.ttl),
        queue: claim.queue,
        requested_us: encode_instant(claim.requested_at),
        waited_us: claim.waited.map(micros),
        revision: claim.revision,
        seq: claim.seq.map(|seq| seq.0),
        delegation_seq: claim.delegation_seq.map(|seq| seq.0),
        granted_locally: claim.granted_locally,
        is_bound: claim.is_bound,
        unpublished_value: claim.unpublished_value.as_deref().map(str::to_owned),
        tokens: tokens.iter().map(|token| token.get()).collect(),
        stage: Some(phase),
    }
}

fn decode_claim(claim: state::Claim) -> Option<SavedClaim> {
    use state::claim::Stage;
    let acquire = Acquire::try_from(claim.acquire?).ok()?;
    let tokens = claim.tokens.into_iter().map(Token::new);
    let tokens: Vec<Token> = tokens.collect::<Option<_>>()?;
    let phase = match claim.stage? {
        Stage::Waiting(state::Waiting {}) => SavedPhase::Queued,
        Stage::Held(held) => SavedPhase::Held {
            tokens,
            since: decode_instant(held.since_us),
            until: decode_instant(held.until_us),
        },
        Stage::Ended(ended) => SavedPhase::Ended(ClaimOutcome {
            state: *STATES.get(list_index(ended.state)?)?,
            reason: match ended.reason.max(ended.newer_reason) {
                0 => None,
                number => Some(*REASONS.get(list_index(number - 1)?)?),
            },
            tokens,
            id_used_up: ended.id_used_up,
            release_at: ended.release_at_us.map(decode_instant),
            forget_at: decode_instant(ended.forget_at_us),
        }),
    };
    let ClaimInfo {
        claim_id,
        owner,
        priority,
        trace_id,
        app,
    } = acquire.info;
    Some(SavedClaim {
        id: claim_id,
        trace_id,
        request: ClaimRequest {
            locks: acquire.locks,
            ttl: Duration::from_millis(claim.requested_ttl_ms),
            wait: Duration::from_millis(claim.wait_ms),
            queue: acquire.wait,
            metadata: acquire.metadata,
            value: acquire.value,
            min_hold: Duration::from_millis(claim.min_hold_ms),
            hold_max: claim.hold_max_ms.map(Duration::from_millis),
            stated_hold_max: claim.stated_hold_max_ms.map(Duration::from_millis),
            is_default_ttl: claim.is_default_ttl,
            is_resumable: claim.is_resumable,
            owner: claim.has_owner.then_some(owner),
            priority,
            app,
            // The kind of the record decides this.
            is_durable: false,
            waiters_max: None,
            has_new_id: false,
            client: None,
        },
        ttl: Duration::from_millis(claim.ttl_ms),
        queue: claim.queue,
        requested_at: decode_instant(claim.requested_us),
        waited: claim.waited_us.map(Duration::from_micros),
        revision: claim.revision,
        seq: claim.seq.map(Seq),
        delegation_seq: claim.delegation_seq.map(Seq),
        granted_locally: claim.granted_locally,
        is_bound: claim.is_bound,
        unpublished_value: claim.unpublished_value.map(Into::into),
        phase,
    })
}

fn number_of<T: PartialEq>(list: &[T], one: &T) -> u32 {
    let place = list.iter().position(|other| other == one);
    place
        .and_then(|place| u32::try_from(place).ok())
        .unwrap_or(u32::MAX - 1)
}

fn list_index(number: u32) -> Option<usize> {
    usize::try_from(number).ok()
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn encode_instant(instant: Instant) -> u64 {
    micros(instant.since_boot())
}

fn decode_instant(us: u64) -> Instant {
    Instant::from_boot(Duration::from_micros(us))
}
