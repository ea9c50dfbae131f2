//! Data that a node stores: the commands of log entries, and the objects of the lock table.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;

use super::claim::claim_ref;
use super::diagnostics;
use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_lock_name,
};
use super::field::{Field, decode_team, fields, zero_if_none};
use super::fleet::{decode_fleet, encode_fleet};
use super::policy::{decode_policies, encode_policies};
use super::read::encode_history_record;
use super::reply::{NodeAnswer, decode_operation_reply, encode_applied_reply};
use crate::{convert_oneof, convert_struct, convert_wrapper, disk, v1};
use sidelock_table::collections::lock_queue::QueuePosition;
use sidelock_table::collections::rare::Rare;
use sidelock_table::command::{BreakLock, Command, GrantHints, LeavingWaiters, Sweep};
use sidelock_table::id::{DelayNumber, Revision, Seq, SessionId, Token};
use sidelock_table::reply::{OperationReply, SequencedReply};
use sidelock_table::state::claim_counts::QuotaKey;
use sidelock_table::state::deferred_queues::DeferredQueue;
use sidelock_table::state::lock_table::{
    ClaimExtras, ClaimRecord, ClaimStage, Counters, FreeLock, LockDelay, NewestTokens, Origin,
    Session, StoredKey, StoredObject,
};
use sidelock_table::team::Team;
use sidelock_table::version;
use sidelock_table::views::locks::HistoryView;

/// The format of most log entries.
const ENTRY_FORMAT: u32 = 1;
/// The format of entries with [`Command::SetTableVersion`] or migrated commands, and the newest that this version reads. It
/// differs from format 1 only by its number, which makes release 0.1.0 refuse the entry.
pub const NEWEST_ENTRY_FORMAT: u32 = 2;

/// Stored bytes that this version cannot read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoredDataError {
    /// The bytes are not a message of this schema.
    #[error("not decodable: {0}")]
    Protobuf(#[from] prost::DecodeError),
    /// A field is missing or impossible.
    #[error(transparent)]
    Malformed(#[from] ConvertError),
}

/// The format of a log entry with these commands.
pub fn entry_format(commands: &[Command]) -> u32 {
    let needs_newest = |command: &Command| {
        matches!(
            command,
            Command::SetTableVersion(_) | Command::FirstFormat(_)
        )
    };
    match commands.iter().any(needs_newest) {
        true => NEWEST_ENTRY_FORMAT,
        false => ENTRY_FORMAT,
    }
}

/// The commands of one log entry.
pub fn encode_batch(commands: &[Command]) -> disk::Batch {
    disk::Batch {
        commands: encode_all(commands),
        unix_ms: 0,
    }
}

/// The commands of a message of [`encode_batch`].
pub fn decode_batch(batch: disk::Batch) -> Result<Vec<Command>, ConvertError> {
    decode_all(batch.commands)
}

/// The message of a stored object, encoded.
pub fn encode_object(key: &StoredKey, object: &StoredObject) -> Vec<u8> {
    match object {
        StoredObject::Counters(counters) => disk::Counters::from(counters).encode_to_vec(),
        StoredObject::Session(session) => disk::Session::from(session).encode_to_vec(),
        StoredObject::Reply(reply) => encode_applied_reply(reply_seq(key), reply).encode_to_vec(),
        StoredObject::Claim(claim) => disk::Claim::from(claim).encode_to_vec(),
        StoredObject::Delegation(state) => disk::DelegationState::from(state).encode_to_vec(),
        StoredObject::Lock {
            delay,
            newest_tokens,
            revision,
            value_checksums,
            team,
            deferred,
        } => encode_lock(
            *delay,
            *newest_tokens,
            *revision,
            *value_checksums,
            team,
            *deferred,
        )
        .encode_to_vec(),
        StoredObject::Policy(policy) => v1::Policy::from(policy).encode_to_vec(),
        StoredObject::History(record) => {
            encode_history_record(history_revision(key), record).encode_to_vec()
        }
        StoredObject::HistoryChunk(records) => {
            let records = records
                .iter()
                .map(|(at, it)| encode_history_record(*at, it))
                .collect();
            disk::HistoryChunk { records }.encode_to_vec()
        }
        StoredObject::FreeLocks(locks) => {
            let locks = encode_all(locks);
            disk::FreeLocks { locks }.encode_to_vec()
        }
        StoredObject::LockOrder(edge) => {
            diagnostics::encode_order_edge(order_classes(key), edge).encode_to_vec()
        }
        StoredObject::Lease(lease) => disk::Lease::from(lease).encode_to_vec(),
        StoredObject::EndedId(ended) => disk::EndedId::from(ended).encode_to_vec(),
        StoredObject::PendingConsent(pending) => {
            v1::PendingConsent::from(pending.as_ref()).encode_to_vec()
        }
        StoredObject::Closure(closure) => disk::Closure::from(closure).encode_to_vec(),
        StoredObject::Origin(origin) => disk::Origin::from(origin).encode_to_vec(),
        StoredObject::Fleet(fleet) => encode_fleet(fleet).encode_to_vec(),
        StoredObject::Slot(slot) => disk::Slot::from(slot).encode_to_vec(),
        StoredObject::JointClaim(joint) => disk::JointClaim::from(joint).encode_to_vec(),
        StoredObject::HistoryGap(newest) => disk::HistoryGap {
            newest_dropped: newest.0,
        }
        .encode_to_vec(),
        StoredObject::PolicyReview(next) => disk::PolicyReview {
            next_after: next.as_ref().map(ToString::to_string).unwrap_or_default(),
        }
        .encode_to_vec(),
    }
}

/// The object that [`encode_object`] has encoded under the same key.
pub fn decode_object(key: &StoredKey, bytes: &[u8]) -> Result<StoredObject, StoredDataError> {
    Ok(match key {
        StoredKey::Counters => StoredObject::Counters(disk::Counters::decode(bytes)?.try_into()?),
        StoredKey::Session(_) => StoredObject::Session(disk::Session::decode(bytes)?.try_into()?),
        StoredKey::Reply(session, _) => {
            let reply = v1::OperationReply::decode(bytes)?;
            StoredObject::Reply(decode_stored_reply(*session, reply)?)
        }
        StoredKey::Claim(_) => StoredObject::Claim(disk::Claim::decode(bytes)?.try_into()?),
        StoredKey::Delegation(_) => {
            StoredObject::Delegation(disk::DelegationState::decode(bytes)?.try_into()?)
        }
        StoredKey::Lock(_) => decode_lock(disk::Lock::decode(bytes)?)?,
        StoredKey::Policy(_) => StoredObject::Policy(v1::Policy::decode(bytes)?.try_into()?),
        StoredKey::History(_) => {
            let view = HistoryView::try_from(v1::HistoryRecord::decode(bytes)?)?;
            StoredObject::History(view.record)
        }
        StoredKey::HistoryChunk(_) => {
            let views: Vec<HistoryView> = decode_all(disk::HistoryChunk::decode(bytes)?.records)?;
            let records = views
                .into_iter()
                .map(|it| (it.revision, Arc::new(it.record)));
            StoredObject::HistoryChunk(records.collect())
        }
        StoredKey::FreeLocks(_) => {
            StoredObject::FreeLocks(decode_all(disk::FreeLocks::decode(bytes)?.locks)?)
        }
        StoredKey::LockOrder(..) => {
            StoredObject::LockOrder(v1::LockOrderEdge::decode(bytes)?.try_into()?)
        }
        StoredKey::Lease(_) => StoredObject::Lease(disk::Lease::decode(bytes)?.try_into()?),
        StoredKey::EndedId(_) => StoredObject::EndedId(disk::EndedId::decode(bytes)?.try_into()?),
        StoredKey::PendingConsent(_) => {
            let pending = v1::PendingConsent::decode(bytes)?.try_into()?;
            StoredObject::PendingConsent(Box::new(pending))
        }
        StoredKey::Closure(_) => StoredObject::Closure(disk::Closure::decode(bytes)?.try_into()?),
        StoredKey::Origin => StoredObject::Origin(disk::Origin::decode(bytes)?.try_into()?),
        StoredKey::Fleet => StoredObject::Fleet(decode_fleet(v1::Fleet::decode(bytes)?)),
        StoredKey::Slot(_) => StoredObject::Slot(disk::Slot::decode(bytes)?.try_into()?),
        StoredKey::JointClaim(_) => {
            StoredObject::JointClaim(disk::JointClaim::decode(bytes)?.try_into()?)
        }
        StoredKey::HistoryGap(_) => {
            StoredObject::HistoryGap(Revision(disk::HistoryGap::decode(bytes)?.newest_dropped))
        }
        StoredKey::PolicyReview(_) => {
            let next = disk::PolicyReview::decode(bytes)?.next_after;
            let next =
                (!next.is_empty()).then(|| parse_lock_name("PolicyReview.next_after", &next));
            StoredObject::PolicyReview(next.transpose()?)
        }
    })
}

/// The key also contains this number. The value repeats it for people who read a dump.
fn reply_seq(key: &StoredKey) -> Seq {
    match key {
        StoredKey::Reply(_, seq) => *seq,
        StoredKey::Counters
        | StoredKey::Session(_)
        | StoredKey::Claim(_)
        | StoredKey::Delegation(_)
        | StoredKey::Lock(_)
        | StoredKey::Policy(_)
        | StoredKey::History(_)
        | StoredKey::LockOrder(..)
        | StoredKey::Lease(_)
        | StoredKey::EndedId(_)
        | StoredKey::PolicyReview(_)
        | StoredKey::Closure(_)
        | StoredKey::PendingConsent(_)
        | StoredKey::Origin
        | StoredKey::Fleet
        | StoredKey::Slot(_)
        | StoredKey::JointClaim(_)
        | StoredKey::HistoryGap(_)
        | StoredKey::HistoryChunk(_)
        | StoredKey::FreeLocks(_) => Seq(0),
    }
}

/// As [`reply_seq`].
fn history_revision(key: &StoredKey) -> Revision {
    match key {
        StoredKey::History(revision) => *revision,
        StoredKey::Counters
        | StoredKey::Session(_)
        | StoredKey::Reply(..)
        | StoredKey::Claim(_)
        | StoredKey::Delegation(_)
        | StoredKey::Lock(_)
        | StoredKey::Policy(_)
        | StoredKey::LockOrder(..)
        | StoredKey::Lease(_)
        | StoredKey::EndedId(_)
        | StoredKey::PolicyReview(_)
        | StoredKey::Closure(_)
        | StoredKey::PendingConsent(_)
        | StoredKey::Origin
        | StoredKey::Fleet
        | StoredKey::Slot(_)
        | StoredKey::JointClaim(_)
        | StoredKey::HistoryGap(_)
        | StoredKey::HistoryChunk(_)
        | StoredKey::FreeLocks(_) => Revision(0),
    }
}

/// As [`reply_seq`].
fn order_classes(key: &StoredKey) -> (&str, &str) {
    match key {
        StoredKey::LockOrder(before, after) => (before.as_str(), after.as_str()),
        StoredKey::Counters
        | StoredKey::Session(_)
        | StoredKey::Reply(..)
        | StoredKey::Claim(_)
        | StoredKey::Delegation(_)
        | StoredKey::Lock(_)
        | StoredKey::Policy(_)
        | StoredKey::History(_)
        | StoredKey::Lease(_)
        | StoredKey::EndedId(_)
        | StoredKey::PolicyReview(_)
        | StoredKey::Closure(_)
        | StoredKey::PendingConsent(_)
        | StoredKey::Origin
        | StoredKey::Fleet
        | StoredKey::Slot(_)
        | StoredKey::JointClaim(_)
        | StoredKey::HistoryGap(_)
        | StoredKey::HistoryChunk(_)
        | StoredKey::FreeLocks(_) => ("", ""),
    }
}

fn decode_stored_reply(
    session: SessionId,
    reply: v1::OperationReply,
) -> ConvertResult<OperationReply> {
    match decode_operation_reply(session, reply)? {
        (_, NodeAnswer::Decided(SequencedReply::Applied(reply))) => Ok(reply),
        (_, NodeAnswer::NotLeader)
        | (
            _,
            NodeAnswer::Decided(
                SequencedReply::Forgotten
                | SequencedReply::Gap { .. }
                | SequencedReply::UnknownSession
                | SequencedReply::Superseded,
            ),
        ) => invalid("OperationReply.outcome", FieldProblem::Missing),
    }
}

convert_struct!(GrantHints <=> disk::GrantHints { leaving, ready_sessions, undelegated_prefixes; unset id });
convert_struct!(Sweep <=> disk::Sweep { session, ended_ms, claims });
convert_struct!(LeavingWaiters <=> disk::LeavingWaiters { lock, from, to });

convert_wrapper!(Command <=> disk::Command.command, else Newer);

convert_oneof!(Command <=> disk::command::Command, in Command {
    OpenSession(open_session) <=> OpenSession,
    Expire { session, renewal } <=> Expire(disk::Expire),
    Sweep(sweep) <=> Sweep,
    Operate(operate) <=> Operate,
    EndLockDelay { lock, number } <=> EndLockDelay(disk::EndLockDelay),
    Break(break_lock) <=> BreakLock,
    SetPolicy { prefix, policy } <=> SetPolicy(disk::SetPolicy),
    Vote(vote) <=> Vote,
    Transact(transact) <=> Transact,
    EndConsent { claim: session + seq } <=> EndConsent(disk::EndConsent),
    DenyWaiter { claim: session + seq, lock } <=> DenyWaiter(disk::DenyWaiter),
    SetClosure { prefix, closure } <=> SetClosure(disk::SetClosure),
    EndClosureGrace { prefix, since } <=> EndClosureGrace(disk::EndClosureGrace),
    LimitHistory { records, up_to } <=> LimitHistory(disk::LimitHistory),
    ServeQueues {} <=> ServeQueues(disk::ServeQueues),
    EndDeadlock(end_deadlock) <=> EndDeadlock,
    Take(take) <=> Take,
    ReleaseDurable(release_durable) <=> ReleaseDurable,
    AdvanceClock { since, ms } <=> AdvanceClock(disk::AdvanceClock),
    SetTableVersion(set_table_version) <=> SetTableVersion,
    Hint(hint) <=> Hint,
    Fleet(fleet) <=> Fleet,
} encode {
    Command::FirstFormat(command) => Wire::FirstFormat(Box::new(command.as_ref().into())),
    Command::Renew(renewals) => Wire::Renew(disk::Renewals { renewals: encode_all(renewals) }),
    Command::ReplacePolicies(policies) => Wire::ReplacePolicies(encode_policies(policies.iter())),
    Command::TrimHistory { up_to } => Wire::TrimHistoryUpTo(up_to.0),
    Command::SetQuota { bytes } => Wire::SetQuotaBytes(*bytes),
    Command::ResolveDeadlock { claims } => {
        let (sessions, seqs) = claims.iter().map(|claim| (claim.session.0, claim.seq.0)).unzip();
        Wire::ResolveDeadlock(disk::ResolveDeadlock { sessions, seqs })
    }
    Command::RenewLeases(renewals) => {
        Wire::RenewLeases(disk::RenewLeases { renewals: encode_all(renewals) })
    }
    Command::ExpireLeases(expiries) => {
        Wire::ExpireLeases(disk::ExpireLeases { expiries: encode_all(expiries) })
    }
} decode {
    Wire::FirstFormat(command) => Command::FirstFormat(Box::new((*command).try_into()?)),
    Wire::Renew(renew) => Command::Renew(renew.renewals.into_iter().map(Into::into).collect()),
    Wire::ReplacePolicies(policies) => Command::ReplacePolicies(decode_policies(policies)?),
    Wire::TrimHistoryUpTo(up_to) => Command::TrimHistory { up_to: Revision(up_to) },
    Wire::SetQuotaBytes(bytes) => Command::SetQuota { bytes },
    Wire::ResolveDeadlock(disk::ResolveDeadlock { sessions, seqs }) => {
        if sessions.len() != seqs.len() {
            return invalid("ResolveDeadlock.seqs", FieldProblem::Missing);
        }
        let claims = sessions.into_iter().zip(seqs);
        let claims = claims.map(|(session, seq)| claim_ref(SessionId(session), seq));
        Command::ResolveDeadlock { claims: claims.collect() }
    }
    Wire::RenewLeases(renew) => Command::RenewLeases(decode_all(renew.renewals)?),
    Wire::ExpireLeases(expire) => {
        Command::ExpireLeases(expire.expiries.into_iter().map(Into::into).collect())
    }
    Wire::SetTableVersion(version) if version > version::NEWEST => {
        return invalid("Command.set_table_version", FieldProblem::Newer);
    }
});

convert_struct!(BreakLock <=> disk::BreakLock { lock, reason, force, operator });

convert_struct!(Origin <=> disk::Origin { predecessors, restored_at, clock_lead, creation_floor });

convert_struct!(Counters <=> disk::Counters, before_decode = complete_counters {
    table_version,
    last_token,
    revision,
    last_delay,
    last_arrival,
    missed_order_edges,
    newest_forgotten_token,
    newest_forgotten_revision,
    clock_ms,
    clock_revision,
    history_limit,
    quota_bytes,
});

fn complete_counters(counters: &mut disk::Counters) -> ConvertResult<()> {
    let last_token = counters.last_token;
    counters.newest_forgotten_token.get_or_insert(last_token);
    Ok(())
}

convert_struct!(Session <=> disk::Session {
    key,
    identity,
    principal as zero_if_none,
    name_prefix,
    ttl_ms,
    generation,
    last_renewal,
    last_seq,
    acked_seq,
    recalls_unacked_since as zero_if_none,
    is_resting,
    end_cause as zero_if_none,
    ended_at as zero_if_none,
});

convert_struct!(ClaimRecord <=> disk::Claim {
    info,
    locks,
    stage,
    identity,
    team,
    extras: metadata + value + quotas + reserved_arrivals_start + reserved_arrivals_end,
});

type StoredExtras = (
    BTreeMap<String, String>,
    Option<String>,
    Vec<disk::Quota>,
    u64,
    u64,
);

convert_struct!(FreeLock <=> disk::FreeLock {
    name,
    newest_tokens: newest_any + newest_exclusive + newest_semaphore,
    revision,
    value_checksums: newest_value + value_before,
    team,
});

convert_oneof!(ClaimStage <=> disk::claim::Stage, in Claim {
    Waiting { position: rank + arrival, overtakes, accepts_turn } <=> Waiting(disk::Waiting),
    Holding { tokens, granted_at, held_before_ms, break_requested, turn_rank } <=> Holding(disk::Holding),
});

convert_struct!(DeferredQueue <=> disk::DeferredQueue { since, resume_at: rank + arrival });

fields! {
    Rare<ClaimExtras> as StoredExtras:
        |extras| {
            let ClaimExtras { metadata, value, quotas, reserved_arrivals: reserved } = &**extras;
            (metadata.clone(), value.encode(), quotas.encode(), reserved.start, reserved.end)
        },
        |field, (metadata, value, quotas, start, end)| {
            let (value, quotas) = (value.map(Arc::from), Field::decode(field, quotas)?);
            Ok(ClaimExtras { metadata, value, quotas, reserved_arrivals: start..end }.into())
        };
    NewestTokens as (u64, u64, u64):
        |it| [it.any, it.exclusive, it.semaphore].map(|token| token.map_or(0, Token::get)).into(),
        |field, (any, exclusive, semaphore)| Ok(Self {
            any: zero_if_none::decode(field, any)?,
            exclusive: zero_if_none::decode(field, exclusive)?,
            semaphore: zero_if_none::decode(field, semaphore)?,
        });
    [u32; 2] as (u32, u32): |pair| (*pair).into(), |_, pair| Ok(pair.into());
    QuotaKey as disk::Quota:
        |(identity, prefix)| disk::Quota { identity: identity.encode(), prefix: prefix.encode() },
        |_, quota| Ok((quota.identity.into(), quota.prefix.into()));
    u8 as u32:
        |rank| (*rank).into(),
        |field, rank| Self::try_from(rank).or_else(|_| invalid(field, FieldProblem::Range));
    QueuePosition as (u32, u64):
        |position| (position.rank.into(), position.arrival),
        |field, (rank, arrival)| Ok(Self { rank: Field::decode(field, rank)?, arrival });
}

fn encode_lock(
    delay: Option<LockDelay>,
    newest_tokens: NewestTokens,
    revision: Revision,
    [newest_value, value_before]: [u32; 2],
    team: &Team,
    deferred: Option<DeferredQueue>,
) -> disk::Lock {
    disk::Lock {
        delay_number: delay.map(|delay| delay.number.0),
        delay_ms: delay.map_or(0, |delay| delay.duration_ms),
        delay_since: delay.and_then(|delay| Some(delay.since?.0)),
        newest_any: newest_tokens.any.map_or(0, Token::get),
        newest_exclusive: newest_tokens.exclusive.map_or(0, Token::get),
        newest_semaphore: newest_tokens.semaphore.map_or(0, Token::get),
        revision: revision.0,
        newest_value,
        value_before,
        team: team.encode(),
        deferred: deferred.encode(),
    }
}

fn decode_lock(lock: disk::Lock) -> ConvertResult<StoredObject> {
    Ok(StoredObject::Lock {
        delay: lock.delay_number.map(|delay| LockDelay {
            number: DelayNumber(delay),
            duration_ms: lock.delay_ms,
            since: lock.delay_since.map(Revision),
        }),
        newest_tokens: NewestTokens {
            any: zero_if_none::decode("Lock.newest_any", lock.newest_any)?,
            exclusive: zero_if_none::decode("Lock.newest_exclusive", lock.newest_exclusive)?,
            semaphore: zero_if_none::decode("Lock.newest_semaphore", lock.newest_semaphore)?,
        },
        revision: Revision(lock.revision),
        value_checksums: [lock.newest_value, lock.value_before],
        team: decode_team(lock.team),
        deferred: Field::decode("Lock.deferred", lock.deferred)?,
    })
}
