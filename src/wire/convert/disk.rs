//! Data that a node stores: the commands of log entries, and the objects of the lock table.

use std::sync::Arc;

use prost::Message;

use super::claim::{claim_ref, decode_end_cause};
use super::diagnostics;
use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, encode_tokens, invalid,
    parse_lock_name, parse_session_key, parse_token, parse_tokens, require,
};
use super::fleet::{decode_fleet, encode_fleet};
use super::policy::{decode_policies, encode_policies};
use super::read::encode_history_record;
use super::reply::{NodeAnswer, decode_operation_reply, encode_applied_reply};
use crate::{disk, v1};
use sidelock_table::collections::lock_queue::QueuePosition;
use sidelock_table::command::{BreakLock, Command};
use sidelock_table::id::{
    ClaimRef, DelayNumber, Generation, RenewalNumber, Revision, Seq, SessionId, Token,
};
use sidelock_table::reply::{OperationReply, SequencedReply};
use sidelock_table::state::deferred_queues::DeferredQueue;
use sidelock_table::state::lock_table::{
    ClaimRecord, ClaimStage, Counters, LockDelay, NewestTokens, Origin, QuotaKey, Session,
    StoredKey, StoredObject,
};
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
            deferred,
        } => encode_lock(
            *delay,
            *newest_tokens,
            *revision,
            *value_checksums,
            *deferred,
        )
        .encode_to_vec(),
        StoredObject::Policy(policy) => v1::Policy::from(policy).encode_to_vec(),
        StoredObject::History(record) => {
            encode_history_record(history_revision(key), record).encode_to_vec()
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
        StoredObject::PolicyReview(next) => disk::PolicyReview {
            next_after: next.as_ref().map(ToString::to_string).unwrap_or_default(),
        }
        .encode_to_vec(),
    }
}

/// The object that [`encode_object`] has encoded under the same key.
pub fn decode_object(key: &StoredKey, bytes: &[u8]) -> Result<StoredObject, StoredDataError> {
    Ok(match key {
        StoredKey::Counters => StoredObject::Counters(disk::Counters::decode(bytes)?.into()),
        StoredKey::Session(_) => StoredObject::Session(disk::Session::decode(bytes)?.try_into()?),
        StoredKey::Reply(session, _) => {
            let reply = v1::OperationReply::decode(bytes)?;
            StoredObject::Reply(decode_stored_reply(*session, reply)?)
        }
        StoredKey::Claim(_) => StoredObject::Claim(disk::Claim::decode(bytes)?.try_into()?),
        StoredKey::Delegation(_) => {
            StoredObject::Delegation(disk::DelegationState::decode(bytes)?.try_into()?)
        }
        StoredKey::Lock(_) => decode_lock(&disk::Lock::decode(bytes)?)?,
        StoredKey::Policy(_) => StoredObject::Policy(v1::Policy::decode(bytes)?.into()),
        StoredKey::History(_) => {
            let view = HistoryView::try_from(v1::HistoryRecord::decode(bytes)?)?;
            StoredObject::History(view.record)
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
        StoredKey::Closure(_) => StoredObject::Closure(disk::Closure::decode(bytes)?.into()),
        StoredKey::Origin => StoredObject::Origin(disk::Origin::decode(bytes)?.into()),
        StoredKey::Fleet => StoredObject::Fleet(decode_fleet(v1::Fleet::decode(bytes)?)),
        StoredKey::Slot(_) => StoredObject::Slot(disk::Slot::decode(bytes)?.try_into()?),
        StoredKey::JointClaim(_) => {
            StoredObject::JointClaim(disk::JointClaim::decode(bytes)?.try_into()?)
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
        | StoredKey::JointClaim(_) => Seq(0),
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
        | StoredKey::JointClaim(_) => Revision(0),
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
        | StoredKey::JointClaim(_) => ("", ""),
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

impl From<&Command> for disk::Command {
    fn from(command: &Command) -> Self {
        use disk::command::Command as Wire;
        let command = match command {
            Command::FirstFormat(command) => Wire::FirstFormat(Box::new(command.as_ref().into())),
            Command::OpenSession(open) => Wire::OpenSession(open.into()),
            Command::Renew(renewals) => Wire::Renew(disk::Renewals {
                renewals: encode_all(renewals),
            }),
            Command::Expire {
                session,
                renewal: number,
            } => Wire::Expire(disk::Expire {
                session: session.0,
                renewal: number.0,
            }),
            Command::Operate(operate) => Wire::Operate(operate.into()),
            Command::EndLockDelay {
                lock,
                number: delay,
            } => Wire::EndLockDelay(disk::EndLockDelay {
                lock: lock.to_string(),
                number: delay.0,
            }),
            Command::Break(order) => Wire::BreakLock(disk::BreakLock {
                lock: order.lock.to_string(),
                reason: order.reason.to_string(),
                force: order.force,
                operator: order.operator.to_string(),
            }),
            Command::SetPolicy { prefix, policy } => Wire::SetPolicy(disk::SetPolicy {
                prefix: prefix.to_string(),
                policy: policy.as_ref().map(Into::into),
            }),
            Command::ReplacePolicies(policies) => {
                Wire::ReplacePolicies(encode_policies(policies.iter()))
            }
            Command::Vote(vote) => Wire::Vote(vote.into()),
            Command::Transact(transaction) => Wire::Transact(transaction.as_ref().into()),
            Command::EndConsent { claim } => Wire::EndConsent(disk::EndConsent {
                session: claim.session.0,
                seq: claim.seq.0,
            }),
            Command::SetClosure { prefix, closure } => Wire::SetClosure(disk::SetClosure {
                prefix: prefix.to_string(),
                closure: closure.as_ref().map(Into::into),
            }),
            Command::EndClosureGrace { prefix, since } => {
                Wire::EndClosureGrace(disk::EndClosureGrace {
                    prefix: prefix.to_string(),
                    since: since.0,
                })
            }
            Command::TrimHistory { up_to } => Wire::TrimHistoryUpTo(up_to.0),
            Command::LimitHistory { records, up_to } => Wire::LimitHistory(disk::LimitHistory {
                records: *records,
                up_to: up_to.0,
            }),
            Command::SetQuota { bytes } => Wire::SetQuotaBytes(*bytes),
            Command::ServeQueues => Wire::ServeQueues(disk::ServeQueues {}),
            Command::EndDeadlock(command) => Wire::EndDeadlock(command.into()),
            Command::ResolveDeadlock { claims } => {
                let claims = claims.iter().map(|claim| (claim.session.0, claim.seq.0));
                let (sessions, seqs) = claims.unzip();
                Wire::ResolveDeadlock(disk::ResolveDeadlock { sessions, seqs })
            }
            Command::Take(take) => Wire::Take(take.as_ref().into()),
            Command::RenewLeases(renewals) => Wire::RenewLeases(disk::RenewLeases {
                renewals: encode_all(renewals),
            }),
            Command::ReleaseDurable(release) => Wire::ReleaseDurable(release.into()),
            Command::ExpireLeases(expiries) => Wire::ExpireLeases(disk::ExpireLeases {
                expiries: encode_all(expiries),
            }),
            Command::AdvanceClock { since, ms } => Wire::AdvanceClock(disk::AdvanceClock {
                since: since.0,
                ms: *ms,
            }),
            Command::SetTableVersion(version) => Wire::SetTableVersion(*version),
            Command::Fleet(command) => Wire::Fleet(command.as_ref().into()),
        };
        Self {
            command: Some(command),
        }
    }
}

impl TryFrom<disk::Command> for Command {
    type Error = ConvertError;

    fn try_from(command: disk::Command) -> ConvertResult<Self> {
        use disk::command::Command as Wire;
        let Some(command) = command.command else {
            return invalid("Command.command", FieldProblem::Newer);
        };
        Ok(match command {
            Wire::FirstFormat(command) => Self::FirstFormat(Box::new((*command).try_into()?)),
            Wire::OpenSession(open) => Self::OpenSession(open.try_into()?),
            Wire::Renew(renewals) => {
                Self::Renew(renewals.renewals.into_iter().map(Into::into).collect())
            }
            Wire::Expire(expire) => Self::Expire {
                session: SessionId(expire.session),
                renewal: RenewalNumber(expire.renewal),
            },
            Wire::Operate(operation) => Self::Operate(operation.try_into()?),
            Wire::EndLockDelay(end) => Self::EndLockDelay {
                lock: parse_lock_name("EndLockDelay.lock", &end.lock)?,
                number: DelayNumber(end.number),
            },
            Wire::BreakLock(order) => Self::Break(BreakLock {
                lock: parse_lock_name("BreakLock.lock", &order.lock)?,
                reason: order.reason.into(),
                force: order.force,
                operator: order.operator.into(),
            }),
            Wire::SetPolicy(set) => Self::SetPolicy {
                prefix: set.prefix.into(),
                policy: set.policy.map(Into::into),
            },
            Wire::ReplacePolicies(policies) => Self::ReplacePolicies(decode_policies(policies)?),
            Wire::Vote(vote) => Self::Vote(vote.try_into()?),
            Wire::Transact(transaction) => Self::Transact(Box::new(transaction.try_into()?)),
            Wire::EndConsent(end) => Self::EndConsent {
                claim: claim_ref(SessionId(end.session), end.seq),
            },
            Wire::SetClosure(set) => Self::SetClosure {
                prefix: set.prefix.into(),
                closure: set.closure.map(Into::into),
            },
            Wire::EndClosureGrace(revoke) => Self::EndClosureGrace {
                prefix: revoke.prefix.into(),
                since: Revision(revoke.since),
            },
            Wire::TrimHistoryUpTo(up_to) => Self::TrimHistory {
                up_to: Revision(up_to),
            },
            Wire::LimitHistory(limit) => Self::LimitHistory {
                records: limit.records,
                up_to: Revision(limit.up_to),
            },
            Wire::SetQuotaBytes(bytes) => Self::SetQuota { bytes },
            Wire::ServeQueues(disk::ServeQueues {}) => Self::ServeQueues,
            Wire::EndDeadlock(command) => Self::EndDeadlock(command.try_into()?),
            Wire::ResolveDeadlock(disk::ResolveDeadlock { sessions, seqs }) => {
                if sessions.len() != seqs.len() {
                    return invalid("ResolveDeadlock.seqs", FieldProblem::Missing);
                }
                let claims = sessions.into_iter().zip(seqs);
                let claims = claims.map(|(session, seq)| ClaimRef {
                    session: SessionId(session),
                    seq: Seq(seq),
                });
                Self::ResolveDeadlock {
                    claims: claims.collect(),
                }
            }
            Wire::Take(take) => Self::Take(Box::new(take.try_into()?)),
            Wire::RenewLeases(renew) => {
                Self::RenewLeases(renew.renewals.into_iter().map(Into::into).collect())
            }
            Wire::ReleaseDurable(release) => Self::ReleaseDurable(release.try_into()?),
            Wire::ExpireLeases(expire) => {
                Self::ExpireLeases(expire.expiries.into_iter().map(Into::into).collect())
            }
            Wire::AdvanceClock(advance) => Self::AdvanceClock {
                since: Revision(advance.since),
                ms: advance.ms,
            },
            Wire::Fleet(command) => Self::Fleet(Box::new(command.try_into()?)),
            Wire::SetTableVersion(version) if version <= version::NEWEST => {
                Self::SetTableVersion(version)
            }
            Wire::SetTableVersion(_) => {
                return invalid("Command.set_table_version", FieldProblem::Newer);
            }
        })
    }
}

impl From<&Origin> for disk::Origin {
    fn from(origin: &Origin) -> Self {
        Self {
            predecessors: origin
                .predecessors
                .iter()
                .map(ToString::to_string)
                .collect(),
            restored_at: origin.restored_at.0,
            clock_lead: origin.clock_lead,
        }
    }
}

impl From<disk::Origin> for Origin {
    fn from(origin: disk::Origin) -> Self {
        Self {
            predecessors: origin.predecessors.into_iter().map(Into::into).collect(),
            restored_at: Revision(origin.restored_at),
            clock_lead: origin.clock_lead,
        }
    }
}

impl From<&Counters> for disk::Counters {
    fn from(counters: &Counters) -> Self {
        Self {
            table_version: counters.table_version,
            last_token: counters.last_token,
            revision: counters.revision.0,
            last_delay: counters.last_delay.0,
            last_arrival: counters.last_arrival,
            missed_order_edges: counters.missed_order_edges,
            newest_forgotten_token: Some(counters.newest_forgotten_token),
            clock_ms: counters.clock_ms,
            clock_revision: counters.clock_revision.0,
            history_limit: counters.history_limit,
            quota_bytes: counters.quota_bytes,
        }
    }
}

impl From<disk::Counters> for Counters {
    fn from(counters: disk::Counters) -> Self {
        Self {
            table_version: counters.table_version,
            last_token: counters.last_token,
            revision: Revision(counters.revision),
            last_delay: DelayNumber(counters.last_delay),
            last_arrival: counters.last_arrival,
            missed_order_edges: counters.missed_order_edges,
            newest_forgotten_token: counters
                .newest_forgotten_token
                .unwrap_or(counters.last_token),
            clock_ms: counters.clock_ms,
            clock_revision: Revision(counters.clock_revision),
            history_limit: counters.history_limit,
            quota_bytes: counters.quota_bytes,
        }
    }
}

impl From<&Session> for disk::Session {
    fn from(session: &Session) -> Self {
        Self {
            key: session.key.0.to_be_bytes().to_vec(),
            identity: session.identity.to_string(),
            principal: session.principal.as_deref().unwrap_or_default().to_owned(),
            ttl_ms: session.ttl_ms,
            generation: session.generation.0,
            last_renewal: session.last_renewal.0,
            last_seq: session.last_seq.0,
            acked_seq: session.acked_seq.0,
            recalls_unacked_since: session.recalls_unacked_since.map_or(0, |listed| listed.0),
            end_cause: session
                .end_cause
                .map_or(v1::EndCause::Unspecified, v1::EndCause::from)
                .into(),
        }
    }
}

impl TryFrom<disk::Session> for Session {
    type Error = ConvertError;

    fn try_from(session: disk::Session) -> ConvertResult<Self> {
        Ok(Self {
            key: parse_session_key("Session.key", &session.key)?,
            identity: session.identity.into(),
            principal: (!session.principal.is_empty()).then(|| session.principal.into()),
            ttl_ms: session.ttl_ms,
            generation: Generation(session.generation),
            last_renewal: RenewalNumber(session.last_renewal),
            last_seq: Seq(session.last_seq),
            acked_seq: Seq(session.acked_seq),
            recalls_unacked_since: (session.recalls_unacked_since > 0)
                .then_some(RenewalNumber(session.recalls_unacked_since)),
            end_cause: match session.end_cause {
                0 => None,
                cause => Some(decode_end_cause("Session.end_cause", cause)?),
            },
        })
    }
}

impl From<&ClaimRecord> for disk::Claim {
    fn from(claim: &ClaimRecord) -> Self {
        Self {
            info: Some((&claim.info).into()),
            locks: encode_all(&claim.locks),
            metadata: claim.metadata.clone(),
            value: claim.value.as_deref().map(str::to_owned),
            stage: Some((&claim.stage).into()),
            identity: claim.identity.to_string(),
            quotas: claim.quotas.iter().map(encode_quota).collect(),
            reserved_arrivals_start: claim.reserved_arrivals.start,
            reserved_arrivals_end: claim.reserved_arrivals.end,
        }
    }
}

fn encode_quota((identity, prefix): &QuotaKey) -> disk::Quota {
    disk::Quota {
        identity: identity.to_string(),
        prefix: prefix.to_string(),
    }
}

fn decode_quota(quota: disk::Quota) -> QuotaKey {
    (quota.identity.into(), quota.prefix.into())
}

impl TryFrom<disk::Claim> for ClaimRecord {
    type Error = ConvertError;

    fn try_from(claim: disk::Claim) -> ConvertResult<Self> {
        Ok(Self {
            info: require("Claim.info", claim.info)?.try_into()?,
            locks: decode_all(claim.locks)?,
            metadata: claim.metadata,
            value: claim.value.map(Arc::from),
            stage: require("Claim.stage", claim.stage)?.try_into()?,
            identity: claim.identity.into(),
            quotas: claim.quotas.into_iter().map(decode_quota).collect(),
            reserved_arrivals: claim.reserved_arrivals_start..claim.reserved_arrivals_end,
        })
    }
}

impl From<&ClaimStage> for disk::claim::Stage {
    fn from(stage: &ClaimStage) -> Self {
        match stage {
            ClaimStage::Waiting {
                position,
                overtakes,
            } => Self::Waiting(disk::Waiting {
                rank: position.rank.into(),
                arrival: position.arrival,
                overtakes: *overtakes,
            }),
            ClaimStage::Holding {
                tokens,
                granted_at,
                held_before_ms,
                break_requested,
            } => Self::Holding(disk::Holding {
                tokens: encode_tokens(tokens),
                granted_at: granted_at.0,
                held_before_ms: *held_before_ms,
                break_requested: *break_requested,
            }),
        }
    }
}

impl TryFrom<disk::claim::Stage> for ClaimStage {
    type Error = ConvertError;

    fn try_from(stage: disk::claim::Stage) -> ConvertResult<Self> {
        Ok(match stage {
            disk::claim::Stage::Waiting(waiting) => Self::Waiting {
                position: decode_queue_position("Waiting.rank", waiting.rank, waiting.arrival)?,
                overtakes: waiting.overtakes,
            },
            disk::claim::Stage::Holding(holding) => Self::Holding {
                tokens: parse_tokens("Holding.tokens", holding.tokens)?,
                granted_at: Revision(holding.granted_at),
                held_before_ms: holding.held_before_ms,
                break_requested: holding.break_requested,
            },
        })
    }
}

fn encode_lock(
    delay: Option<LockDelay>,
    newest_tokens: NewestTokens,
    revision: Revision,
    [newest_value, value_before]: [u32; 2],
    deferred: Option<DeferredQueue>,
) -> disk::Lock {
    disk::Lock {
        delay_number: delay.map(|delay| delay.number.0),
        delay_ms: delay.map_or(0, |delay| delay.duration_ms),
        newest_any: newest_tokens.any.map_or(0, Token::get),
        newest_exclusive: newest_tokens.exclusive.map_or(0, Token::get),
        newest_semaphore: newest_tokens.semaphore.map_or(0, Token::get),
        revision: revision.0,
        newest_value,
        value_before,
        deferred: deferred.map(|queue| disk::DeferredQueue {
            since: queue.since.0,
            rank: queue.resume_at.rank.into(),
            arrival: queue.resume_at.arrival,
        }),
    }
}

fn decode_lock(lock: &disk::Lock) -> ConvertResult<StoredObject> {
    let newest = |field, raw| match raw {
        0 => Ok(None),
        raw => parse_token(field, raw).map(Some),
    };
    Ok(StoredObject::Lock {
        delay: lock.delay_number.map(|delay| LockDelay {
            number: DelayNumber(delay),
            duration_ms: lock.delay_ms,
        }),
        newest_tokens: NewestTokens {
            any: newest("Lock.newest_any", lock.newest_any)?,
            exclusive: newest("Lock.newest_exclusive", lock.newest_exclusive)?,
            semaphore: newest("Lock.newest_semaphore", lock.newest_semaphore)?,
        },
        revision: Revision(lock.revision),
        value_checksums: [lock.newest_value, lock.value_before],
        deferred: match &lock.deferred {
            None => None,
            Some(queue) => Some(DeferredQueue {
                since: Revision(queue.since),
                resume_at: decode_queue_position("DeferredQueue.rank", queue.rank, queue.arrival)?,
            }),
        },
    })
}

fn decode_queue_position(
    field: &'static str,
    rank: u32,
    arrival: u64,
) -> ConvertResult<QueuePosition> {
    match u8::try_from(rank) {
        Ok(rank) => Ok(QueuePosition { rank, arrival }),
        Err(_) => invalid(field, FieldProblem::Range),
    }
}
