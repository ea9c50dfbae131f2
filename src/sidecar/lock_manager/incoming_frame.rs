//! Applies a frame of a cluster node: the leader, the session, claims, operations, reads.
//!
//! Only frames on the newest stream to a node count, and of these only what is about the attached session.

use super::leave_notices::leave_notices;
use super::responses::{AwaitedReply, CallerResponse};
use super::state::LockManager;
use crate::claims::claim::ClaimPhase;
use crate::claims::lifecycle::EndOptions;
use crate::cluster_client::cluster_identity::ClusterLineage;
use crate::cluster_client::frame::{
    ClusterEvent, ConnectFailure, IncomingFrame, LeaderStatus, OperationResponse, RenewalResponse,
};
use crate::durable::promises::Promises;
use crate::ids::{ClaimKey, StreamRef};
use crate::service::{
    ClaimError, ClaimEventKind, ClaimReason, ClaimState, ReleaseAnswer, Unavailable,
};
use crate::session::cluster_session::{OperationEffect, RenewalEffect};
use crate::session::lease::AttachOutcome;
use crate::session::operation_queue::{OperationPurpose, RequestTarget};
use crate::telemetry_event::TelemetryEvent;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;
use sidelock_table::id::Seq;
use sidelock_table::reply::{OperationReply, PreviousState};
use sidelock_table::views::session_snapshot::SessionSnapshot;

impl LockManager {
    /// A stream to a node is open.
    pub fn add_stream(&mut self, now: Instant, stream: StreamRef) {
        self.session.add_stream(now, stream);
    }

    /// An attempt to keep a stream to a node has ended, with this failure if there was one.
    pub fn record_connect_failure(&mut self, node: usize, failure: Option<ConnectFailure>) {
        self.session.record_connect_failure(node, failure);
    }

    /// The cluster was restored from a backup, which has ended the session. Streams to nodes of the old cluster do not count
    /// any more.
    pub fn change_cluster(&mut self, now: Instant, lineage: ClusterLineage) {
        self.set_lineage(lineage);
        self.promises = Promises::new(&self.memory);
        for stream in self.session.streams().collect::<Vec<_>>() {
            self.remove_stream(now, stream);
        }
        self.replace_lost_session(now, ClaimReason::ClusterRestored);
    }

    /// A stream has ended.
    pub fn remove_stream(&mut self, now: Instant, stream: StreamRef) {
        self.call_queue.remove_stream(stream);
        self.reads.remove_stream(stream);
        self.session.remove_stream(now, stream);
    }

    /// Handles a frame of a node.
    pub fn receive_frame(&mut self, now: Instant, stream: StreamRef, frame: IncomingFrame) {
        if !self.session.is_current_stream(stream) {
            return;
        }
        if frame.verified_identity.is_some() {
            self.verified_identity = frame.verified_identity;
        }
        if let Some(report) = frame.node_report {
            self.session.record_node_report(stream, report);
        }
        if let Some(status) = frame.leader_status {
            self.handle_leader_status(now, stream, status);
        }
        if let Some(snapshot) = frame.session_snapshot {
            self.handle_attached(now, stream, &snapshot);
            self.process_local_locks(now);
        }
        for response in frame.renewal_responses {
            if self.session.is_attached_to(stream) {
                self.handle_renewal_response(now, response);
                self.process_local_locks(now);
            }
        }
        let (session_ends, events): (Vec<_>, Vec<_>) = frame
            .events
            .into_iter()
            .partition(|event| matches!(event, ClusterEvent::SessionEnded { .. }));
        // Events come before the replies of the same frame, so that a release that finds no claim knows the reason. The
        // end of the session comes last, because nothing counts after it.
        let notices = leave_notices(now, &events);
        self.handle_events(now, stream, events);
        if self.session.is_attached_to(stream) {
            self.notify_retained_holders(&notices);
        }
        if let Some(closed) = frame
            .closed_locks
            .filter(|_| self.session.is_attached_to(stream))
        {
            let prefix = &self.name_prefix;
            self.claims
                .end_leave_notices(|name| prefix.add(name).is_ok_and(|it| closed.contains(&it)));
        }
        for response in frame.operation_responses {
            if self.session.is_attached_to(stream) {
                self.handle_operation_response(now, response);
                self.process_local_locks(now);
            }
        }
        self.handle_events(now, stream, session_ends);
        for response in frame.call_responses {
            self.handle_call_response(now, stream, response);
        }
        for response in frame.query_responses {
            self.handle_query_response(now, stream, response);
        }
        self.process_local_locks(now);
    }

    fn handle_events(&mut self, now: Instant, stream: StreamRef, events: Vec<ClusterEvent>) {
        for event in events {
            if self.session.is_attached_to(stream) {
                self.handle_event(now, event);
                self.process_local_locks(now);
            }
        }
    }

    fn handle_leader_status(&mut self, now: Instant, stream: StreamRef, status: LeaderStatus) {
        let before = self.session.leader_stream();
        self.session.handle_leader_status(now, stream, status);
        let leader = self.session.leader_stream();
        if let Some(leader) = leader.filter(|_| leader != before) {
            self.call_queue.follow_leader(leader);
            self.reads.follow_leader(leader);
        }
        if status.is_leader {
            self.call_queue.allow_retry_on(stream);
            self.reads.allow_retry_on(stream);
        }
    }

    fn handle_attached(&mut self, now: Instant, stream: StreamRef, snapshot: &SessionSnapshot) {
        match self.session.handle_attached(now, stream, snapshot) {
            None => return,
            Some(AttachOutcome::Opened) => self.session.start_numbering(snapshot.last_seq),
            Some(AttachOutcome::Replaced) => {
                self.handle_session_loss(now, ClaimReason::SessionLost);
                self.session.start_numbering(snapshot.last_seq);
            }
            Some(AttachOutcome::Resumed) => match self.recovery.take_inherited() {
                Some(inherited) => self.reconcile_inherited(now, snapshot, &inherited),
                None => self.reconcile_claims(now, snapshot),
            },
        }
        self.session.resend_on_new_stream(now);
        self.confirm_quorum(now);
    }

    fn handle_renewal_response(&mut self, now: Instant, response: RenewalResponse) {
        let effect = self.session.handle_renewal(now, response);
        if effect == RenewalEffect::None {
            return;
        }
        self.confirm_quorum(now);
        match effect {
            RenewalEffect::SafeAgain { was_reported } => self.handle_safe_again(now, was_reported),
            RenewalEffect::SessionLost => {
                self.replace_lost_session(now, ClaimReason::SessionExpired);
            }
            RenewalEffect::None | RenewalEffect::Confirmed => {}
        }
    }

    /// The safe deadline lies ahead again. Apps are notified, also of grants that the sidecar has withheld.
    fn handle_safe_again(&mut self, now: Instant, was_reported: bool) {
        if was_reported {
            for key in self.held_claims() {
                self.claims.record_event(key, ClaimEventKind::Safe);
            }
        }
        let withheld = self
            .claims
            .iter()
            .filter_map(|(key, claim)| match &claim.phase {
                ClaimPhase::Withheld { tokens } => Some((key, tokens.clone())),
                _ => None,
            });
        for (key, tokens) in withheld.collect::<Vec<_>>() {
            self.grant_claim(now, key, tokens);
        }
    }

    fn handle_event(&mut self, now: Instant, event: ClusterEvent) {
        // Each event follows from a log entry that a majority has.
        self.confirm_quorum(now);
        if let ClusterEvent::SessionEnded { session, .. } = event {
            if self.session.id() == Some(session) {
                self.replace_lost_session(now, ClaimReason::SessionExpired);
            }
        } else {
            self.handle_claim_event(now, event);
        }
    }

    fn handle_operation_response(&mut self, now: Instant, response: OperationResponse) {
        let seq = response.seq;
        let (purpose, reply) = match self.session.handle_operation(now, response) {
            OperationEffect::None => return,
            OperationEffect::SessionLost(reason) => return self.replace_lost_session(now, reason),
            OperationEffect::Done {
                purpose,
                reply,
                took,
            } => {
                if let Some(took) = took {
                    self.telemetry
                        .record(|| TelemetryEvent::ClusterReplied(took));
                }
                (purpose, reply)
            }
        };
        self.confirm_quorum(now);
        match purpose {
            OperationPurpose::Acquire(key) => self.handle_acquire_reply(now, key, seq, reply),
            OperationPurpose::Delegate(lock) => self.handle_delegate_reply(now, lock, seq, reply),
            OperationPurpose::Release(claim) => self.handle_release_reply(now, claim, reply),
            OperationPurpose::Withdraw(key, claim) => {
                self.handle_withdrawal_reply(now, key, claim, reply.as_ref())
            }
            OperationPurpose::KeepMinHold(claim) => {
                self.handle_min_hold_reply(claim, reply.as_ref());
            }
            OperationPurpose::ReturnDelegation(retained_count) => {
                self.handle_return_reply(now, seq, retained_count, reply.as_ref());
            }
            OperationPurpose::RefillTokens(lock) => {
                let block = match reply {
                    Some(OperationReply::Refilled(block)) => block,
                    _ => None,
                };
                self.delegations.handle_refill(lock, block);
            }
            OperationPurpose::PublishValue(key, caller) => {
                let Some(claim) = self.claims.get(key) else {
                    return;
                };
                let view = self.claim_view(now, claim);
                let result = match reply {
                    _ if claim.has_ended() => Err(ClaimError::Ended(Box::new(view))),
                    Some(OperationReply::Refused(refusal)) => Err(self.refusal_error(refusal)),
                    Some(_) | None => Ok(view),
                };
                self.responses
                    .respond(caller, CallerResponse::Renew(result));
            }
            OperationPurpose::CloseSession(caller) => {
                self.responses
                    .respond(caller, CallerResponse::SessionClosed);
            }
            OperationPurpose::Notify | OperationPurpose::PublishInitialValue => {}
        }
    }

    fn handle_release_reply(&mut self, now: Instant, seq: Seq, reply: Option<OperationReply>) {
        let key = self.claims.key_by_seq(seq);
        self.claims.forget_seq(seq);
        let found_nothing = matches!(
            reply,
            Some(OperationReply::Ended {
                previous_state: PreviousState::Gone,
                ..
            })
        );
        let mut result = Ok(ReleaseAnswer::Released);
        if let Some(key) = key.filter(|_| found_nothing)
            && self.claims.revoke_released(key)
            && let Some(claim) = self.claims.get(key)
        {
            result = Err(ClaimError::Ended(Box::new(self.claim_view(now, claim))));
        }
        self.responses
            .finish_release(AwaitedReply::Release(seq), &result);
    }

    /// The reply to the return of a delegation.
    fn handle_return_reply(
        &mut self,
        now: Instant,
        seq: Seq,
        retained_count: u32,
        reply: Option<&OperationReply>,
    ) {
        self.responses
            .finish_release(AwaitedReply::Return(seq), &Ok(ReleaseAnswer::Released));
        let existed = !matches!(
            reply,
            Some(OperationReply::Returned {
                is_retained: false,
                ..
            })
        );
        if existed {
            return;
        }
        // Only an operator takes a delegation from a live session. Its claims have ended with it.
        for claim in seq.0..seq.0.saturating_add(u64::from(retained_count)) {
            if let Some(key) = self.claims.key_by_seq(Seq(claim)) {
                self.handle_missing_claim(now, key);
            }
        }
    }

    /// A majority has just answered something.
    pub(super) fn confirm_quorum(&mut self, now: Instant) {
        let reads_waiting = self.awaits_response();
        self.session.confirm_quorum(now, reads_waiting);
    }

    /// The session is lost. The next one opens under a new key.
    fn replace_lost_session(&mut self, now: Instant, reason: ClaimReason) {
        self.session.restart();
        self.handle_session_loss(now, reason);
    }

    /// Ends all claims that depended on the session. Claims whose request was not sent go to the next session.
    fn handle_session_loss(&mut self, now: Instant, reason: ClaimReason) {
        let (unanswered, unsent) = self.session.drop_operations();
        for purpose in unanswered {
            self.fail_operation(purpose);
        }
        for target in unsent {
            match target {
                RequestTarget::Claim(key) => self.claims.withdraw_request(key),
                RequestTarget::LocalLock(lock) => self.delegations.reset_request(lock),
            }
        }
        // The releases were valid when they were made, and nobody holds the locks now.
        self.responses.finish_all_releases(ReleaseAnswer::Released);
        let mut lost = self.claims.forget_all_seqs();
        for key in self.delegations.remove_lost_locks() {
            self.claims.unplace(key);
            lost.push(key);
        }
        if self.recovery.take_inherited().is_some() {
            // The cluster reports what has become of durable claims.
            let in_session = self.claims.iter().filter(|(_, claim)| !claim.is_durable());
            lost.extend(in_session.map(|(key, _)| key));
        }
        let retry_after = self.retry_estimator.for_missing_quorum();
        let error = Unavailable::SessionLost { retry_after };
        for key in lost {
            self.end_lost_claim(now, key, reason, &error);
        }
        // Requests that were not sent still need a quorum.
        self.session.suspect_quorum(now);
    }

    pub(super) fn end_lost_claim(
        &mut self,
        now: Instant,
        key: ClaimKey,
        reason: ClaimReason,
        error: &Unavailable,
    ) {
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        if claim.has_ended() {
            return self.claims.reschedule_release(key, None);
        }
        let how = EndOptions {
            state: ClaimState::Lost,
            reason: Some(reason),
            cause: None,
            id_used_up: claim.is_held(),
            release_at: None,
        };
        self.end_claim(now, key, how);
        self.respond_to_claim_callers(key, &Err(error.clone().into()));
    }

    /// The cluster will never answer this operation.
    fn fail_operation(&mut self, purpose: OperationPurpose) {
        match purpose {
            OperationPurpose::PublishValue(_, caller) => {
                let retry_after = self.retry_estimator.for_missing_quorum();
                let error = Unavailable::SessionLost { retry_after };
                self.responses
                    .respond(caller, CallerResponse::Renew(Err(error.into())));
            }
            OperationPurpose::CloseSession(caller) => {
                self.responses
                    .respond(caller, CallerResponse::SessionClosed);
            }
            // The callers of claims and releases get their responses when the claims end.
            OperationPurpose::Acquire(_)
            | OperationPurpose::Release(_)
            | OperationPurpose::Withdraw(..)
            | OperationPurpose::KeepMinHold(_)
            | OperationPurpose::PublishInitialValue
            | OperationPurpose::Delegate(_)
            | OperationPurpose::ReturnDelegation(_)
            | OperationPurpose::RefillTokens(_)
            | OperationPurpose::Notify => {}
        }
    }

    /// The cluster does not know a claim any more.
    pub(super) fn handle_missing_claim(&mut self, now: Instant, key: ClaimKey) {
        if self.claims.get(key).is_some_and(|it| it.is_withdrawing()) {
            return self.finish_withdrawal(now, key);
        }
        match self.claims.get(key).map(|claim| &claim.phase) {
            // The stored reply is still to come, and contains how the claim has ended.
            Some(ClaimPhase::Requested) => self.claims.mark_missing(key),
            Some(ClaimPhase::Queued { .. }) => {
                self.handle_ended_by_cluster(now, key, EndCause::Deadlock, Vec::new());
            }
            Some(ClaimPhase::Withheld { .. } | ClaimPhase::Held { .. }) => {
                self.handle_ended_by_cluster(now, key, EndCause::Broken, Vec::new());
            }
            Some(ClaimPhase::Ended(_)) | None => {}
        }
    }
}
