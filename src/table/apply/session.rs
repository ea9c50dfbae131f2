//! Sessions: the lease between a sidecar and the cluster, and the order of its operations.
//!
//! Each operation applies once and in order. No claim outlives its session.

use std::sync::Arc;

use crate::claim::EndCause;
use crate::command::{OpenSession, Operation, Renewal, SequencedOperation};
use crate::effect::Effect;
use crate::id::{ClaimRef, Generation, RenewalNumber, Seq, SessionId, SessionKey};
use crate::reply::{OperationReply, Refusal, RenewalReply, Reply, SequencedReply};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{Session, StoredKey, Table};
use crate::team::Team;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many replies are kept for resends. A sidecar must have fewer operations without an acknowledged reply. Beyond
/// this number, the oldest reply is dropped.
pub const REPLIES_MAX: u64 = 16_384;
/// How many replies one command drops. If a sidecar acknowledges more at once, its next operations drop the rest.
const DROPPED_REPLIES_MAX: usize = 4_096;

impl Table {
    /// Opens a session, or finds the one that was opened with the same key.
    ///
    /// Finding a session does not renew it. Its lease counts from the first open, so a sidecar counts from the time
    /// when it sent the first open, or renews. A later process that takes over the session invalidates the operations
    /// and renewals of earlier processes.
    pub(crate) fn open_session(&mut self, context: &mut ApplyContext, open: &OpenSession) -> Reply {
        if let Some(id) = self.sessions_by_key.get(&open.key).copied() {
            return self.take_over_session(context, id, open);
        }
        let id = SessionId(self.next_revision().0); // a revision is never reused
        let generation = open.generation;
        let session = Session {
            key: open.key,
            identity: open.identity.clone(),
            principal: open.principal.clone(),
            name_prefix: self.name_prefix_of(open),
            ttl_ms: open.ttl_ms,
            generation,
            last_renewal: RenewalNumber(0),
            recalls_unacked_since: None,
            is_resting: false,
            last_seq: Seq(0),
            acked_seq: Seq(0),
            end_cause: None,
            ended_at: None,
        };
        self.sessions.insert(id, session);
        self.sessions_by_key.insert(open.key, id);
        self.dirty_keys.insert(StoredKey::Session(id));
        context.effects.push(Effect::StartSessionTimer {
            session: id,
            renewal: RenewalNumber(0),
            ttl_ms: open.ttl_ms,
        });
        Reply::SessionOpened {
            session: id,
            generation,
            ttl_ms: open.ttl_ms,
        }
    }

    /// Whether this principal can open a session with this key, or find the existing one.
    pub fn may_open_session(&self, key: SessionKey, principal: Option<&Arc<str>>) -> bool {
        let session = self
            .sessions_by_key
            .get(&key)
            .and_then(|id| self.sessions.get(id));
        let owner = session.and_then(|session| session.principal.as_ref());
        owner.is_none() || owner == principal
    }

    /// Whether this principal has a live session with this key.
    pub fn has_session(&self, key: SessionKey, principal: &str) -> bool {
        let session = self
            .sessions_by_key
            .get(&key)
            .and_then(|id| self.session(*id));
        session.is_some_and(|session| session.principal.as_deref() == Some(principal))
    }

    /// The reply to a request for a session, if applying the request would change nothing.
    pub fn unchanged_by_open(&self, open: &OpenSession) -> Option<Reply> {
        let id = *self.sessions_by_key.get(&open.key)?;
        let session = self.sessions.get(&id)?;
        let is_same = session.generation == open.generation
            && session.principal == open.principal
            && session.name_prefix == self.name_prefix_of(open);
        is_same.then_some(Reply::SessionOpened {
            session: id,
            generation: session.generation,
            ttl_ms: session.ttl_ms,
        })
    }

    fn name_prefix_of(&self, open: &OpenSession) -> Arc<str> {
        match self.has(Feature::NamePrefixes) {
            true => open.name_prefix.clone(),
            false => Arc::default(),
        }
    }

    /// Attaches a process to an existing session.
    fn take_over_session(
        &mut self,
        context: &mut ApplyContext,
        id: SessionId,
        open: &OpenSession,
    ) -> Reply {
        let generation = open.generation;
        let name_prefix = self.name_prefix_of(open);
        let session = self.sessions.get_mut(&id).expect("keys lead to sessions");
        if belongs_to_another(session, open) {
            return Reply::PrincipalMismatch;
        }
        if generation < session.generation {
            return Reply::SessionTakenOver;
        }
        if session.principal != open.principal || session.name_prefix != name_prefix {
            session.name_prefix = name_prefix;
            session.principal.clone_from(&open.principal);
            self.dirty_keys.insert(StoredKey::Session(id));
        }
        let (is_new_process, applied) = (generation > session.generation, session.last_seq);
        session.generation = generation;
        let ttl_ms = session.ttl_ms;
        if is_new_process {
            self.dirty_keys.insert(StoredKey::Session(id));
            // The process that needed these replies has been replaced.
            let dropped = self.drop_replies(id, applied);
            context.budget.spend(dropped);
        }
        Reply::SessionOpened {
            session: id,
            generation,
            ttl_ms,
        }
    }

    /// Applies a renewal if its number is greater than that of the last one and its generation is the current one.
    pub(crate) fn renew_session(
        &mut self,
        context: &mut ApplyContext,
        renewal: &Renewal,
    ) -> RenewalReply {
        let is_resting = renewal.requests_rest && self.may_rest(renewal.session);
        let Some(session) = self.live_session_mut(renewal.session) else {
            return RenewalReply::UnknownSession;
        };
        if renewal.generation != session.generation || is_old_renewal(session, renewal.number) {
            return RenewalReply::Superseded;
        }
        if !Self::has_acked_recalls(session.recalls_unacked_since, renewal.number, renewal.acked) {
            return RenewalReply::Superseded;
        }
        if session
            .recalls_unacked_since
            .is_some_and(|first| renewal.acked >= first)
        {
            session.recalls_unacked_since = None;
        }
        session.last_renewal = renewal.number;
        session.is_resting = is_resting;
        let ttl_ms = session.ttl_ms;
        if self.repeat_recalls(context, renewal.session)
            && let Some(session) = self.sessions.get_mut(&renewal.session)
        {
            session.recalls_unacked_since.get_or_insert(renewal.number);
        }
        self.dirty_keys.insert(StoredKey::Session(renewal.session));
        context.effects.push(Effect::StartSessionTimer {
            session: renewal.session,
            renewal: renewal.number,
            ttl_ms,
        });
        let number = renewal.number;
        match is_resting {
            true => RenewalReply::Resting { number, ttl_ms },
            false => RenewalReply::Renewed { number, ttl_ms },
        }
    }

    /// Whether nobody would have to wait for the end of this session.
    pub(crate) fn may_rest(&self, id: SessionId) -> bool {
        let is_empty = || self.orphans_of(id).next().is_none() && !self.has_consents_of(id);
        self.has(Feature::RestingSessions) && is_empty()
    }

    /// Starts the lease of a resting session, which is about to get a claim. The renewal that the sidecar has sent with the
    /// request may be applied later, or never.
    pub(crate) fn end_rest(&mut self, context: &mut ApplyContext, id: SessionId) {
        if let Some(session) = self.live_session_mut(id)
            && session.is_resting
            && !mutants::is_active(Mutant::HolderRests)
        {
            session.is_resting = false;
            context.effects.push(Effect::StartSessionTimer {
                session: id,
                renewal: session.last_renewal,
                ttl_ms: session.ttl_ms,
            });
            self.dirty_keys.insert(StoredKey::Session(id));
        }
    }

    /// Ends a session if `number` is still its last renewal. If the session has already ended, removes more of its
    /// claims. Returns whether the session has ended.
    pub(crate) fn expire_session(
        &mut self,
        context: &mut ApplyContext,
        id: SessionId,
        number: RenewalNumber,
    ) -> bool {
        let session = self.sessions.get(&id);
        if let Some(cause) = session.and_then(|session| session.end_cause) {
            self.end_session_claims(context, id, cause);
            return true;
        }
        let is_due = session.is_some_and(|session| is_last_renewal(session, number));
        if is_due {
            self.end_session(context, id, EndCause::SessionExpired);
        }
        is_due
    }

    /// Applies an operation once and in order, or returns the kept reply.
    pub(crate) fn apply_operation(
        &mut self,
        context: &mut ApplyContext,
        operation: &SequencedOperation,
    ) -> SequencedReply {
        let Some(session) = self.live_session_mut(operation.session) else {
            return SequencedReply::UnknownSession;
        };
        if is_superseded(session, operation.generation) {
            return SequencedReply::Superseded;
        }
        let expected = Seq(session.last_seq.0 + 1);
        if operation.seq > expected {
            return SequencedReply::Gap { expected };
        }
        if operation.seq < expected {
            return self.repeat_reply(context, operation);
        }
        let last = Seq(expected.0 + operation.operation.extra_seqs());
        session.last_seq = last;
        let overflow = Seq(last.0.saturating_sub(REPLIES_MAX));
        self.dirty_keys
            .insert(StoredKey::Session(operation.session));
        self.drop_replies(
            operation.session,
            operation.acked.min(Seq(expected.0 - 1)).max(overflow),
        );
        self.end_rest(context, operation.session);
        let reply = self.dispatch_operation(context, operation);
        if self.session(operation.session).is_some() {
            self.keep_replies(operation, last, &reply);
        }
        SequencedReply::Applied(reply)
    }

    fn repeat_reply(
        &mut self,
        context: &mut ApplyContext,
        operation: &SequencedOperation,
    ) -> SequencedReply {
        if mutants::is_active(Mutant::OperationAppliedTwice) {
            return SequencedReply::Applied(self.dispatch_operation(context, operation));
        }
        self.drop_replies(operation.session, operation.acked);
        match self.replies.get(&(operation.session, operation.seq)) {
            Some(kept) => SequencedReply::Applied(kept.clone()),
            None => SequencedReply::Forgotten,
        }
    }

    /// Keeps the reply for a resend. An operation that uses up several numbers has a reply for each.
    fn keep_replies(&mut self, operation: &SequencedOperation, last: Seq, reply: &OperationReply) {
        if mutants::is_active(Mutant::RepliesNotKept) {
            return;
        }
        for seq in operation.seq.0..=last.0 {
            let reply = if seq == operation.seq.0 {
                reply.clone()
            } else {
                OperationReply::Acknowledged
            };
            let before = self.replies.insert((operation.session, Seq(seq)), reply);
            let key = StoredKey::Reply(operation.session, Seq(seq));
            self.dirty_keys.record_put(key, before.is_none());
        }
    }

    fn dispatch_operation(
        &mut self,
        context: &mut ApplyContext,
        operation: &SequencedOperation,
    ) -> OperationReply {
        let claim_ref = |seq| ClaimRef {
            session: operation.session,
            seq,
        };
        match &operation.operation {
            Operation::Acquire(acquire) => {
                self.acquire(context, claim_ref(operation.seq), acquire, 0)
            }
            Operation::Delegate {
                acquire,
                block_size,
            } => self.request_delegation(context, claim_ref(operation.seq), acquire, *block_size),
            Operation::AcquireReserved {
                acquire,
                request,
                waited_ms,
            } => self.acquire_reserved(
                context,
                claim_ref(operation.seq),
                acquire,
                claim_ref(*request),
                *waited_ms,
            ),
            Operation::ReturnDelegation(request) => {
                self.return_delegation(context, operation.session, operation.seq, request)
            }
            Operation::ReportTurn(report) => {
                self.report_turn(context, claim_ref(report.turn), report)
            }
            Operation::ReportInUse { delegation, info } => {
                self.record_in_use(context, claim_ref(*delegation), info)
            }
            Operation::RefillTokens {
                delegation,
                block_size,
            } => self.refill_tokens(claim_ref(*delegation), *block_size),
            Operation::ReassignWaiter { claim, info } => {
                self.reassign_waiter(context, claim_ref(*claim), info)
            }
            Operation::Release(release) => self.release(context, claim_ref(release.claim), release),
            Operation::Withdraw { claim, waited_ms } => {
                self.withdraw(context, claim_ref(*claim), *waited_ms)
            }
            Operation::KeepMinHold(keep) => {
                self.keep_min_hold(context, claim_ref(keep.claim), keep)
            }
            Operation::SetValue { claim, value } => {
                match self.value_quota_refusal(claim_ref(*claim), value) {
                    Some(refusal) => OperationReply::Refused(refusal),
                    None => self.set_value(context, claim_ref(*claim), value),
                }
            }
            Operation::CloseSession => {
                self.end_session(context, operation.session, EndCause::SessionClosed);
                OperationReply::SessionClosed
            }
            Operation::Denied(lock) => {
                OperationReply::Refused(Refusal::Denied { lock: lock.clone() })
            }
        }
    }

    /// Drops the replies that the sidecar has acknowledged, but never the reply of a later operation. Returns how many
    /// numbers it has checked.
    pub(super) fn drop_replies(&mut self, id: SessionId, acked: Seq) -> usize {
        let Some(session) = self.sessions.get_mut(&id) else {
            return 0;
        };
        let from = session.acked_seq;
        // The number of kept replies must not exceed [`REPLIES_MAX`], even if this takes more than
        // [`DROPPED_REPLIES_MAX`] steps.
        let overflow = session.last_seq.0.saturating_sub(REPLIES_MAX);
        let limit = Seq((from.0 + self.rules.bound(DROPPED_REPLIES_MAX) as u64).max(overflow));
        let acked = acked.min(session.last_seq).min(limit);
        if acked <= from {
            return 0;
        }
        session.acked_seq = acked;
        self.dirty_keys.insert(StoredKey::Session(id));
        for seq in from.0 + 1..=acked.0 {
            if self.replies.remove(&(id, Seq(seq))).is_some() {
                self.dirty_keys
                    .record_removal(StoredKey::Reply(id, Seq(seq)));
            }
        }
        usize::try_from(acked.0 - from.0).unwrap_or(usize::MAX)
    }

    fn live_session_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        let session = self.sessions.get_mut(&id);
        session.filter(|session| session.end_cause.is_none())
    }

    /// The team of a session's new claims.
    pub(crate) fn team_of(&self, session: SessionId) -> Team {
        let session = self.sessions.get(&session);
        let session = session.filter(|_| self.has(Feature::Teams));
        session.map_or_else(Team::default, |it| Team(it.name_prefix.clone()))
    }

    /// The claim need not be live. A durable claim can outlive its session.
    pub(crate) fn team_of_claim(&self, claim: ClaimRef) -> Team {
        match self.claims.get(&claim) {
            Some(record) => record.team.clone(),
            None => self.team_of(claim.session),
        }
    }

    /// The host or pod name of the sidecar that requested a claim. A durable claim can outlive its session.
    pub(crate) fn identity_of(&self, claim: ClaimRef) -> Arc<str> {
        let session = self.sessions.get(&claim.session);
        let identity = session.map(|session| &session.identity);
        let identity = identity.or_else(|| self.leases.get(claim).map(|lease| &lease.identity));
        identity.cloned().unwrap_or_default()
    }
}

/// A session without a principal was opened before the cluster used TLS. The first principal that opens it becomes its
/// owner.
fn belongs_to_another(session: &Session, open: &OpenSession) -> bool {
    let is_other = session.principal.is_some() && session.principal != open.principal;
    is_other && !mutants::is_active(Mutant::SessionOwnerIgnored)
}

/// Only a renewal with a greater number than all before it counts.
fn is_old_renewal(session: &Session, number: RenewalNumber) -> bool {
    number <= session.last_renewal && !mutants::is_active(Mutant::OldRenewalCounts)
}

/// A timer ends a session only if no renewal came after the one that started the timer.
fn is_last_renewal(session: &Session, number: RenewalNumber) -> bool {
    session.last_renewal == number || mutants::is_active(Mutant::ExpireWithoutCompare)
}

/// Operations of a process that another has replaced have no effect.
fn is_superseded(session: &Session, generation: Generation) -> bool {
    generation != session.generation && !mutants::is_active(Mutant::OldGenerationAccepted)
}
