//! Reads of locks, history and tokens.

use super::claim::encode_claim_summary;
use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_token,
    require,
};
use super::field::{Field, decode_team, fields, zero_if_none};
use crate::{convert_enum, convert_oneof, convert_struct, message_field, v1};
use sidelock_table::claim::{ClaimSummary, LockRequest, Mode};
use sidelock_table::id::Revision;
use sidelock_table::reply::BreakReply;
use sidelock_table::state::lock_table::{HistoryEvent, HistoryRecord};
use sidelock_table::state::record_details::{RecordDetails, RecordTime};
use sidelock_table::views::locks::{
    HistoryPage, HistoryView, HolderView, LockStateFilter, LockView, TokenStatus, WaiterView,
};

convert_enum!(LockStateFilter <=> v1::LockState, else Missing { Held, Contended, Closed });

convert_struct!(LockView <=> v1::Lock, after_encode = name_lock {
    name,
    holders,
    holder_count,
    queue,
    waiter_count: waiters,
    lock_delay_ms,
    revision,
});

fn name_lock(mut lock: v1::Lock) -> v1::Lock {
    name_requests(&lock.name, lock.holders.iter_mut(), lock.queue.iter_mut());
    lock
}

/// In a message, each holder and waiter repeats the name of the lock.
pub(super) fn name_requests<'a>(
    name: &str,
    holders: impl Iterator<Item = &'a mut v1::Holder>,
    queue: impl Iterator<Item = &'a mut v1::Waiter>,
) {
    let held = holders.map(|holder| &mut holder.request);
    for request in held.chain(queue.map(|it| &mut it.request)).flatten() {
        request.name = name.to_owned();
    }
}

/// [`name_requests`] completes it.
fn unnamed_request(mode: Mode) -> v1::LockRequest {
    let (mode, permits, limit) = mode.encode();
    v1::LockRequest {
        name: String::new(),
        mode,
        permits,
        limit,
    }
}

message_field!(HolderView <=> v1::Holder);
message_field!(WaiterView <=> v1::Waiter);
message_field!(HistoryView <=> v1::HistoryRecord);

impl From<&HolderView> for v1::Holder {
    fn from(view: &HolderView) -> Self {
        Self {
            claim: Some(encode_claim_summary(view.claim, &view.info, &view.identity)),
            request: Some(unnamed_request(view.mode)),
            token: view.token.get(),
            metadata: view.metadata.clone(),
            value: view.value.encode(),
            break_requested: view.break_requested,
            is_delegated: view.is_delegated,
            lease_left_ms: view.lease_left_ms,
        }
    }
}

impl TryFrom<v1::Holder> for HolderView {
    type Error = ConvertError;

    fn try_from(holder: v1::Holder) -> ConvertResult<Self> {
        let claim = ClaimSummary::try_from(require("Holder.claim", holder.claim)?)?;
        let request = LockRequest::try_from(require("Holder.request", holder.request)?)?;
        Ok(Self {
            claim: claim.claim,
            info: claim.info,
            identity: claim.identity,
            mode: request.mode,
            token: parse_token("Holder.token", holder.token)?,
            metadata: holder.metadata,
            value: holder.value.map(Into::into),
            break_requested: holder.break_requested,
            is_delegated: holder.is_delegated,
            lease_left_ms: holder.lease_left_ms,
        })
    }
}

impl From<&WaiterView> for v1::Waiter {
    fn from(view: &WaiterView) -> Self {
        Self {
            claim: Some(encode_claim_summary(view.claim, &view.info, &view.identity)),
            request: Some(unnamed_request(view.mode)),
        }
    }
}

impl TryFrom<v1::Waiter> for WaiterView {
    type Error = ConvertError;

    fn try_from(waiter: v1::Waiter) -> ConvertResult<Self> {
        let claim = ClaimSummary::try_from(require("Waiter.claim", waiter.claim)?)?;
        let request = LockRequest::try_from(require("Waiter.request", waiter.request)?)?;
        Ok(Self {
            claim: claim.claim,
            info: claim.info,
            identity: claim.identity,
            mode: request.mode,
        })
    }
}

impl From<&HistoryView> for v1::HistoryRecord {
    fn from(view: &HistoryView) -> Self {
        Self {
            hidden_lock_count: view.hidden_lock_count,
            unix_ms: view.unix_ms.unwrap_or(0),
            ..encode_history_record(view.revision, &view.record)
        }
    }
}

/// A record with its revision.
pub(super) fn encode_history_record(
    revision: Revision,
    record: &HistoryRecord,
) -> v1::HistoryRecord {
    v1::HistoryRecord {
        revision: revision.0,
        log_index: record.log_index,
        locks: encode_all(&record.locks),
        claim: Some(encode_claim_summary(
            record.claim,
            &record.info,
            &record.identity,
        )),
        event: Some((&record.event).into()),
        team: record.team.0.to_string(),
        hidden_lock_count: 0,
        unix_ms: 0,
        // Without details, the bytes are those of earlier releases.
        details: (record.details != RecordDetails::default()).then(|| (&record.details).into()),
    }
}

impl TryFrom<v1::HistoryRecord> for HistoryView {
    type Error = ConvertError;

    fn try_from(record: v1::HistoryRecord) -> ConvertResult<Self> {
        let claim = ClaimSummary::try_from(require("HistoryRecord.claim", record.claim)?)?;
        Ok(Self {
            revision: Revision(record.revision),
            hidden_lock_count: record.hidden_lock_count,
            unix_ms: Some(record.unix_ms).filter(|at| *at > 0),
            record: HistoryRecord {
                log_index: record.log_index,
                event: require("HistoryRecord.event", record.event)?.try_into()?,
                details: record
                    .details
                    .map(TryInto::try_into)
                    .transpose()?
                    .unwrap_or_default(),
                locks: decode_all(record.locks)?,
                claim: claim.claim,
                info: claim.info,
                identity: claim.identity,
                team: decode_team(record.team),
            },
        })
    }
}

convert_struct!(RecordDetails <=> v1::RecordDetails {
    time: unix_ms,
    waited_ms,
    unlisted_grants,
    refused_tries,
    is_delegation,
});

fields! {
    HistoryPage as v1::History:
        |page| v1::History {
            records: encode_all(&page.records),
            next_before: zero_if_none::encode(&page.next()),
            dropped_up_to: page.dropped_up_to.0,
        },
        |field, page| {
            let next = zero_if_none::decode(field, page.next_before)?;
            Ok(Self::new(decode_all(page.records)?, next, Revision(page.dropped_up_to)))
        };
    RecordTime as Option<u64>:
        |time| match *time {
            RecordTime::Unlogged => None,
            RecordTime::Unknown => Some(0),
            RecordTime::At(unix_ms) => Some(unix_ms),
        },
        |_, unix_ms| Ok(match unix_ms {
            None => RecordTime::Unlogged,
            Some(0) => RecordTime::Unknown,
            Some(unix_ms) => RecordTime::At(unix_ms),
        });
}

convert_oneof!(HistoryEvent <=> v1::history_record::Event, in HistoryRecord {
    Queued {} <=> Queued(v1::HistoryQueued),
    Granted { tokens } <=> Granted(v1::HistoryGranted),
    Ended { tokens, cause, waited_ms, held_ms, note } <=> Ended(v1::HistoryEnded),
    LeftQueue { cause, cycle } <=> LeftQueue(v1::HistoryLeftQueue),
    Deadlocked { cycle } <=> Deadlocked(v1::HistoryDeadlocked),
    BreakRequested { note } <=> BreakRequested(v1::HistoryBreakRequested),
});

convert_struct!(TokenStatus <=> v1::Verified {
    is_current: current,
    is_held: held,
    newest_token: newest,
});

impl From<&BreakReply> for v1::Broken {
    fn from(reply: &BreakReply) -> Self {
        let outcome = match reply {
            BreakReply::NotHeld => v1::BreakOutcome::NotHeld,
            BreakReply::Freed => v1::BreakOutcome::Freed,
            BreakReply::Requested | BreakReply::Partial => v1::BreakOutcome::Requested,
        };
        Self {
            outcome: outcome.into(),
            lease_left_ms: None,
        }
    }
}

impl TryFrom<v1::Broken> for BreakReply {
    type Error = ConvertError;

    fn try_from(broken: v1::Broken) -> ConvertResult<Self> {
        Ok(match v1::BreakOutcome::try_from(broken.outcome) {
            Ok(v1::BreakOutcome::NotHeld) => Self::NotHeld,
            Ok(v1::BreakOutcome::Freed) => Self::Freed,
            Ok(v1::BreakOutcome::Requested) => Self::Requested,
            Ok(v1::BreakOutcome::Unspecified) | Err(_) => {
                return invalid("Broken.outcome", FieldProblem::Missing);
            }
        })
    }
}
