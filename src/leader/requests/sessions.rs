//! Decides which requests of a stream's session get into the log.

use std::time::Duration;

use super::rights::{self, ClaimRights};
use crate::proposals::next_entry::{Proposal, RENEWAL_DELAY_MAX, RenewalPace};
use crate::state::{Leader, Role};
use sidelock_config::limits::{SESSION_TTL_MAX, SIDECAR_NAME_BYTES_MAX};
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::{OpenSession, Operation, Renewal, SequencedOperation};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::SessionId;
use sidelock_table::reply::SequencedReply;
use sidelock_wire::{convert, v1};

/// The session that one stream is attached to.
#[derive(Debug, Default)]
pub struct SessionGate {
    session: Option<SessionId>,
    ttl: Duration,
    /// Until then, the next renewal is early. `None` before the first renewal.
    early_until: Option<Instant>,
}

impl SessionGate {
    pub fn session(&self) -> Option<SessionId> {
        self.session
    }

    pub fn attach(&mut self, leader: &mut Leader, session: SessionId, ttl: Duration) {
        self.detach(leader);
        leader.record_attach(session);
        (self.session, self.ttl) = (Some(session), ttl);
    }

    /// Returns the session that the stream had.
    pub fn detach(&mut self, leader: &mut Leader) -> Option<SessionId> {
        let session = std::mem::take(self).session?;
        leader.record_detach(session);
        Some(session)
    }

    /// # Errors
    /// The reply, unless this node leads and the stream is attached to the renewed session.
    pub fn admit_renewal(
        &mut self,
        now: Instant,
        role: Role,
        renewal: Renewal,
    ) -> Result<Proposal, v1::RenewalReply> {
        if role.serving_term.is_none() || self.session != Some(renewal.session) {
            return Err(convert::renewal_not_leader(renewal.session, renewal.number));
        }
        // A renewal is early if half of the lease is left even after twice the longest delay.
        let early_for = (self.ttl / 2).saturating_sub(2 * RENEWAL_DELAY_MAX);
        let early_until = self.early_until.replace(now + early_for);
        let can_wait = early_until.is_some_and(|until| now < until) || renewal.requests_rest;
        let pace = match can_wait && role.slow_commit_timeout.is_none() {
            true => RenewalPace::Batched,
            false => RenewalPace::AtOnce,
        };
        Ok(Proposal::SessionRenewal(renewal, pace))
    }

    /// The reply to an operation that must not be proposed.
    pub fn refusal(
        &self,
        role: Role,
        operation: &SequencedOperation,
    ) -> Option<v1::OperationReply> {
        let (seq, unknown) = (operation.seq, SequencedReply::UnknownSession);
        match role.serving_term.and(self.session) {
            Some(session) if session == operation.session => None,
            // The stream has opened another session since.
            Some(_) => Some(convert::encode_operation_reply(seq, &unknown)),
            None => Some(convert::operation_not_leader(seq)),
        }
    }
}

/// Whether a stream still gets the reply to an operation of this session. The request for the next session can pass such an
/// operation in the leader's queue. A reply names no session, so the sidecar would read `UnknownSession` as the end of the new one.
pub fn expects_reply(attached: Option<SessionId>, operated: SessionId) -> bool {
    attached.is_none_or(|it| it == operated)
}

/// Applies the limits to a request for a session, and gives it the verified identity in place of the one that the sidecar sent.
pub fn verify_open(rights: &dyn ClaimRights, open: &mut OpenSession) {
    open.ttl_ms = open.ttl_ms.min(millis_u32(SESSION_TTL_MAX));
    let name = &open.identity[..open.identity.floor_char_boundary(SIDECAR_NAME_BYTES_MAX)];
    open.identity = rights::sidecar_label(name, rights).into();
    open.principal = rights.identity().cloned();
}

pub enum OpenRefusal {
    /// The session belongs to another identity.
    WrongIdentity,
    /// A sidecar whose credential has ended can only resume its session. With the reason for the end.
    Lapsed(&'static str),
}

/// The log decides who gets a session. This earlier check keeps a sidecar with another identity from ending the stream of the owner.
pub fn open_refusal(
    table: &Table,
    open: &OpenSession,
    lapse: Option<&'static str>,
) -> Option<OpenRefusal> {
    let principal = open.principal.as_ref();
    if !table.may_open_session(open.key, principal) {
        return Some(OpenRefusal::WrongIdentity);
    }
    let is_new = principal.is_some_and(|it| !table.has_session(open.key, it));
    lapse.filter(|_| is_new).map(OpenRefusal::Lapsed)
}

/// Replaces a claim without the necessary right by [`Operation::Denied`]. The table refuses that operation, so that
/// the sequence numbers of the session have no gap.
pub fn verify_operation(rights: &dyn ClaimRights, operation: &mut Operation) {
    let acquire = match operation {
        Operation::Acquire(acquire)
        | Operation::AcquireReserved { acquire, .. }
        | Operation::Delegate { acquire, .. } => acquire,
        Operation::ReturnDelegation(_)
        | Operation::ReportTurn(_)
        | Operation::ReportInUse { .. }
        | Operation::RefillTokens { .. }
        | Operation::ReassignWaiter { .. }
        | Operation::Release(_)
        | Operation::Withdraw { .. }
        | Operation::KeepMinHold(_)
        | Operation::SetValue { .. }
        | Operation::CloseSession
        | Operation::Denied(_) => return,
    };
    if let Some(name) = rights::first_denied(rights, &acquire.locks) {
        *operation = Operation::Denied(name.clone());
    }
}
