//! The stream of one sidecar: receives its requests, and sends replies, events and changes of the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use prost::Message;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tonic::Status;

use super::calls::CallHandler;
use super::lost_rights::RightsReview;
use super::policy_sender::PolicySender;
use super::refusals;
use super::running_queries::{QueryTurn, RunningQueries};
use super::session_attach::{AttachStep, SessionAttach, find_or_open, repeat_leave_requests};
use super::stream_permits::StreamPermit;
use super::stream_timers::{DueFrame, StreamTimers};
use crate::auth::access::Rights;
use crate::auth::access_watch::{AccessChange, AccessWatch};
use crate::auth::rules::Right;
use crate::entries::fleet_map::KnownFleet;
use crate::entries::proposer::{RequestFailure, RequestOrigin};
use crate::entries::sidecar_version::SidecarVersion;
use crate::entries::stream_outbox::{StreamEnd, StreamOutbox};
use crate::raft::history::ROLLBACK_ADVICE;
use crate::raft::leadership::{Leadership, MemberList, Slowness};
use crate::raft_codec::{log_id_from_proto, log_id_to_proto};
use crate::raft_types::LogId;
use crate::reads::queries;
use crate::reads::replies::{error_reply, needs_leader};
use crate::replica::replicated_table::ReplicatedTable;
use crate::reports::claim_reports::ClaimReports;
use crate::reports::leader_telemetry;
use sidelock_config::limits::ATTEMPTS_REPORTED_MAX;
use sidelock_leader::Role;
use sidelock_leader::requests::call::Caller;
use sidelock_leader::requests::sessions::{
    OpenRefusal, SessionGate, open_refusal, verify_open, verify_operation,
};
use sidelock_table::command::{OpenSession, Renewal, SequencedOperation};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{SessionId, SessionKey};
use sidelock_table::reply::Reply;
use sidelock_table::team::Team;
use sidelock_table::version::Feature;
use sidelock_table::views::contention::{FailedAttempts, LocalQueue, LocalWaits};
use sidelock_telemetry::names;
use sidelock_telemetry::spans::traces::SpanHandle;
use sidelock_tls::address_book::KnownAddresses;
use sidelock_tls::credentials::{CredentialChanges, Credentials};
use sidelock_wire::convert::ConvertError;
use sidelock_wire::query_class::QueryClass;
use sidelock_wire::{FRAME_FULL_BYTES, v1};

/// The sidecar at the other end of a stream.
#[derive(Default)]
pub struct ConnectedSidecar {
    pub rights: Rights,
    /// Keeps `rights` current, if the connection uses TLS.
    pub access_watch: Option<AccessWatch>,
    /// This node's TLS credentials, if the connection uses TLS.
    pub credentials: Option<Credentials>,
    /// Where this node runs.
    pub node_region: Arc<str>,
    /// Counts against the number of streams that a node serves.
    pub permit: Option<Arc<StreamPermit>>,
    /// Sidecars of earlier releases report it only when they open a session.
    pub team: Option<Team>,
    pub version: SidecarVersion,
    /// Where this node reaches other nodes.
    pub known_addresses: Option<watch::Receiver<KnownAddresses>>,
    pub known_fleet: KnownFleet,
}

pub struct SidecarStream {
    table: ReplicatedTable,
    sidecar: ConnectedSidecar,
    /// The sidecar gets the trusted certificate authorities at the start, and after every change.
    trust_changes: Option<CredentialChanges>,
    trust_bundle_due: bool,
    /// Log index of the members that were sent last.
    sent_members_index: Option<u64>,
    incoming: BoxStream<'static, Result<v1::SidecarFrame, Status>>,
    outbox: Arc<StreamOutbox>,
    policy_sender: PolicySender,
    /// The last frame had a part of a long list of policies or claims.
    has_sent_part: bool,
    timers: StreamTimers,
    leadership: watch::Receiver<Leadership>,
    /// The leader has changed, and the sidecar does not know it yet.
    leader_due: bool,
    /// The last term in which this node has led, and has found the sidecar's last commit in its log.
    checked_term: Option<u64>,
    /// A request for a session had no effect, and the sidecar does not know it yet.
    open_failed: bool,
    /// The sidecar has a name prefix, which the table's version did not keep when the session was opened.
    name_prefix_due: bool,
    /// Key of the session that this stream has asked for.
    session_key: Option<SessionKey>,
    /// Name and verified identity of the sidecar.
    identity: Arc<str>,
    claim_reports: ClaimReports,
    gate: SessionGate,
    /// A request to open a session that is not answered yet.
    pending_open: Option<BoxFuture<'static, Result<Reply, RequestFailure>>>,
    /// Follows the pending open. Lasts for several steps if the session has many claims.
    pending_attach: Option<Box<SessionAttach>>,
    /// Runs after an attach, if one page of claims was not enough.
    leave_repetition: Option<BoxFuture<'static, ()>>,
    /// Operations that came in the same frame as the pending open.
    parked_operations: Vec<(SequencedOperation, SpanHandle)>,
    /// Runs while the session may have waiters or delegations that its rights do not cover.
    rights_review: Option<BoxFuture<'static, ()>>,
    /// All calls but those of [`QueryClass::Read`].
    calls: RunningQueries,
    /// These run only while the stream has nothing else to do.
    reads: RunningQueries,
}

impl SidecarStream {
    pub fn new(
        table: ReplicatedTable,
        mut sidecar: ConnectedSidecar,
        incoming: impl Stream<Item = Result<v1::SidecarFrame, Status>> + Send + 'static,
    ) -> Self {
        Self {
            incoming: incoming.boxed(),
            outbox: Arc::new(StreamOutbox::new(sidecar.version)),
            policy_sender: PolicySender::new(std::mem::take(&mut sidecar.known_fleet)),
            has_sent_part: false,
            timers: StreamTimers::new(),
            leadership: table.group().leadership(),
            claim_reports: ClaimReports::new(table.telemetry().clone()),
            table,
            trust_changes: sidecar.credentials.as_ref().map(Credentials::subscribe),
            trust_bundle_due: sidecar.credentials.is_some(),
            sent_members_index: None,
            sidecar,
            leader_due: true,
            checked_term: None,
            open_failed: false,
            name_prefix_due: false,
            session_key: None,
            identity: Arc::from(""),
            gate: SessionGate::default(),
            pending_open: None,
            pending_attach: None,
            leave_repetition: None,
            parked_operations: Vec::new(),
            rights_review: None,
            calls: RunningQueries::default(),
            reads: RunningQueries::default(),
        }
    }

    /// The frames to send. The transport asks for a frame when it has written the last one, so each frame contains all
    /// messages that were queued meanwhile.
    pub fn frames(self) -> BoxStream<'static, Result<v1::CoreFrame, Status>> {
        // The box keeps the future small: it would have room for the stream twice.
        let frames = stream::unfold(Some(Box::new(self)), |stream| async {
            let mut stream = stream?;
            match stream.next_frame().await {
                Ok(Some(frame)) => {
                    stream.timers.record_sent();
                    Some((Ok(frame), Some(stream)))
                }
                Ok(None) => None,
                Err(status) => {
                    tracing::info!(identity = %stream.identity, %status, "sidecar stream closed");
                    Some((Err(status), None))
                }
            }
        });
        frames.boxed()
    }

    /// Returns the next frame, or `None` when the sidecar has closed the stream.
    async fn next_frame(&mut self) -> Result<Option<v1::CoreFrame>, Status> {
        if std::mem::take(&mut self.has_sent_part) {
            // The connection writes each part before the next one is built.
            tokio::task::yield_now().await;
        }
        loop {
            if self.leader_due || self.trust_bundle_due {
                return Ok(Some(self.leader_frame()));
            }
            // A sidecar of 0.4.0 or earlier that waits for its session treats a repeated status as a failed open.
            let is_opening = self.is_opening();
            tokio::select! {
                biased;
                changed = self.leadership.changed() => match changed {
                    Ok(()) => self.leader_due = true,
                    Err(_) => return Err(Status::unavailable("this node is stopping")),
                },
                () = trust_changed(&mut self.trust_changes), if self.trust_changes.is_some() => self.trust_bundle_due = true,
                Some(()) = addresses_changed(&mut self.sidecar.known_addresses) => {
                    let socket_addresses = self.socket_addresses();
                    return Ok(Some(v1::CoreFrame { socket_addresses, ..self.empty_frame() }));
                }
                change = access_changed(&mut self.sidecar.access_watch) => self.handle_access_change(change)?,
                () = wait_for(&mut self.rights_review) => self.rights_review = None,
                opened = wait_for(&mut self.pending_open), if self.pending_open.is_some() => {
                    self.pending_open = None;
                    self.finish_open(opened)?;
                }
                () = tokio::task::yield_now(), if self.pending_attach.is_some() => self.continue_attach()?,
                () = wait_for(&mut self.leave_repetition) => self.leave_repetition = None,
                () = self.outbox.ready() => if let Some(frame) = self.pending_frame()? {
                    return Ok(Some(frame));
                },
                turn = self.calls.next_turn(self.table.telemetry()) => self.finish_turn(turn).await,
                frame = self.incoming.next(), if !is_opening => match frame {
                    Some(frame) => self.receive_frame(frame?).await?,
                    None => return Ok(None),
                },
                due = self.timers.frame_due(!is_opening) => match due {
                    DueFrame::Heartbeat => return Ok(Some(self.empty_frame())),
                    DueFrame::LeaderStatus => self.leader_due = self.leadership.borrow().serving,
                },
                turn = self.reads.next_turn(self.table.telemetry()) => self.finish_turn(turn).await,
            }
        }
    }

    fn handle_access_change(&mut self, change: AccessChange) -> Result<(), Status> {
        match change {
            AccessChange::Reconnect => {
                if let Some(watch) = &self.sidecar.access_watch {
                    watch.prepare_reconnect(self.session_key.is_some());
                }
                let text =
                    "the credential of this stream has ended: connect again with the present one";
                return Err(Status::unavailable(text));
            }
            AccessChange::Credential => {
                self.leader_due = true;
                self.log_credential();
            }
            AccessChange::Rules => {}
        }
        let review = self.new_rights_review();
        self.rights_review = review.map(|review| review.run_after_change().boxed());
        Ok(())
    }

    /// Only the node with the session logs, so that one cause has one line.
    fn log_credential(&self) {
        let identity = &*self.identity;
        match (self.gate.session(), self.lapse()) {
            (Some(_), Some(reason)) => {
                tracing::warn!(identity, reason, "sidecar gets no new locks")
            }
            (Some(_), None) => tracing::info!(identity, "sidecar has a valid credential again"),
            (None, _) => {}
        }
    }

    fn lapse(&self) -> Option<&'static str> {
        self.sidecar.access_watch.as_ref()?.lapse()
    }

    /// `None` without a session, or if the sidecar may take every lock.
    fn new_rights_review(&self) -> Option<RightsReview> {
        let rights = &self.sidecar.rights;
        Some(RightsReview {
            session: self
                .gate
                .session()
                .filter(|_| !rights.allows(Right::Claim, ""))?,
            table: self.table.clone(),
            rights: rights.clone(),
            origin: self.origin(),
        })
    }

    async fn finish_turn(&mut self, turn: QueryTurn) {
        for reply in turn.replies {
            self.outbox.push_query_reply(reply);
        }
        if turn.is_used_up {
            tokio::task::yield_now().await;
        }
    }

    /// A frame can have thousands of requests. Other streams get turns in between.
    async fn receive_frame(&mut self, frame: v1::SidecarFrame) -> Result<(), Status> {
        self.check_route(&frame)?;
        match (frame.credentials, &mut self.sidecar.access_watch) {
            (Some(update), Some(watch)) => watch.offer(update),
            _ => self.timers.set_wants_heartbeats(frame.wants_heartbeats),
        }
        if let Some(seen) = &frame.last_commit {
            self.check_history(log_id_from_proto(seen)).await?;
        }
        if self.name_prefix_due && self.keeps_name_prefixes() {
            let text = "the table version was raised: connect again to report the name prefix";
            return Err(Status::unavailable(text));
        }
        let role = self.leadership.borrow().role();
        for renewal in frame.renewals {
            self.renew(role, renewal.into());
        }
        if let Some(open) = frame.open {
            let open = OpenSession::try_from(open).map_err(malformed_frame)?;
            self.policy_sender
                .restart(&open.name_prefix, frame.policy_subscription);
            self.open_session(role, open)?;
        }
        for operation in frame.operations {
            consume_budget().await;
            let (parent, state) = (&operation.traceparent, &operation.tracestate);
            let span = SpanHandle::from_w3c("lock.operation", parent, state, None);
            let mut operation = SequencedOperation::try_from(operation).map_err(malformed_frame)?;
            verify_operation(&self.sidecar.rights, &mut operation.operation);
            self.claim_reports
                .report_operation(&self.sidecar.rights, &operation.operation);
            if span.is_recording() {
                span.set_attribute(
                    names::LOCK_OPERATION,
                    leader_telemetry::operation_kind(&operation.operation),
                );
                span.set_integer(names::LOCK_SESSION, operation.session.0);
            }
            match self.pending_open {
                Some(_) => self.parked_operations.push((operation, span)),
                None => self.submit_operation(role, operation, frame.is_async, span),
            }
        }
        if frame.needs_flush {
            self.table
                .proposer()
                .with_proposals(|it| it.flush_releases());
        }
        for attempts in frame.attempts.into_iter().take(ATTEMPTS_REPORTED_MAX) {
            self.record_attempts(attempts.try_into().map_err(malformed_frame)?);
        }
        for waits in frame.local_waits.into_iter().take(ATTEMPTS_REPORTED_MAX) {
            self.record_local_waits(waits.try_into().map_err(malformed_frame)?);
        }
        for queue in frame.local_queues.into_iter().take(ATTEMPTS_REPORTED_MAX) {
            self.record_local_queue(queue.try_into().map_err(malformed_frame)?);
        }
        for query in frame.queries {
            consume_budget().await;
            self.start_request(query);
        }
        Ok(())
    }

    /// Calls and queries arrive in the same message.
    fn start_request(&mut self, message: v1::Query) {
        let (id, class) = (message.id, QueryClass::of_query(&message));
        if !self.running(class).has_room(class) {
            // Only this request fails. Too many reads must not end the stream, which the session's claims need.
            let refused = error_reply(id, v1::QueryError::Overloaded);
            return self.outbox.push_query_reply(refused);
        }
        self.claim_reports
            .report_call(&self.sidecar.rights, &message);
        match message.query {
            Some(v1::query::Query::Durable(request)) => {
                let answer = self.call_handler().answer_durable(id, request);
                self.running(class).push(class, answer);
            }
            Some(v1::query::Query::BreakLock(request)) => {
                let answer = self.call_handler().answer_break(id, request);
                self.running(class).push(class, answer);
            }
            _ => {
                let (reader, rights) = (self.table.reader().clone(), self.sidecar.rights.clone());
                let answer = queries::answer(reader, message, rights);
                self.running(class).push(class, answer);
            }
        }
    }

    fn running(&mut self, class: QueryClass) -> &mut RunningQueries {
        match class {
            QueryClass::Read => &mut self.reads,
            _ => &mut self.calls,
        }
    }

    fn call_handler(&self) -> CallHandler {
        CallHandler {
            table: self.table.clone(),
            origin: self.origin(),
            caller: Caller {
                rights: self.sidecar.rights.clone(),
                name: Arc::clone(&self.identity),
                team: self.sidecar.team.clone(),
                session: self.gate.session(),
            },
        }
    }

    fn origin(&self) -> RequestOrigin {
        RequestOrigin {
            sidecar: self.session_key,
            outbox: Arc::clone(&self.outbox),
        }
    }

    fn record_attempts(&self, attempts: FailedAttempts) {
        let lock = attempts.lock.name.as_str();
        if let Some(session) = self.gate.session()
            && self.sidecar.rights.allows(Right::Claim, lock)
        {
            let team = self.sidecar.team.clone().unwrap_or_default();
            self.table
                .telemetry()
                .record_attempts(session, (&self.identity, team), attempts);
        }
    }

    fn record_local_queue(&self, mut queue: LocalQueue) {
        if self.gate.session().is_some()
            && self
                .sidecar
                .rights
                .allows(Right::Claim, queue.lock.as_str())
        {
            if let Some(holder) = &mut queue.holder {
                holder.identity = Arc::clone(&self.identity);
            }
            let (team, telemetry) = (
                self.sidecar.team.clone().unwrap_or_default(),
                self.table.telemetry(),
            );
            telemetry.with_contention(|it| it.record_local_queue(telemetry.now(), &team, queue));
        }
    }

    fn record_local_waits(&self, mut waits: LocalWaits) {
        if self.gate.session().is_some()
            && self
                .sidecar
                .rights
                .allows(Right::Claim, waits.lock.as_str())
        {
            let (team, telemetry) = (
                self.sidecar.team.clone().unwrap_or_default(),
                self.table.telemetry(),
            );
            waits.longest.identity = Arc::clone(&self.identity);
            telemetry.with_contention(|it| it.record_local_waits(telemetry.now(), team, waits));
        }
    }

    fn check_route(&self, frame: &v1::SidecarFrame) -> Result<(), Status> {
        let group = self.table.group();
        if !frame.cluster_id.is_empty() && frame.cluster_id != group.cluster_id() {
            return Err(Status::failed_precondition(
                "the frame is for another cluster: check the sidecar's --core",
            ));
        }
        if frame.to != 0 && frame.to != group.raft_id() {
            return Err(Status::failed_precondition("the frame is for another node"));
        }
        Ok(())
    }

    /// Refuses a sidecar that has seen a commit which this leader lacks: rule C18. A sidecar can claim anything, so that stops
    /// only its own stream.
    async fn check_history(&mut self, seen: LogId) -> Result<(), Status> {
        let term = Some(self.leadership.borrow())
            .filter(|it| it.serving)
            .map(|it| it.term);
        if term.is_none() || term == self.checked_term {
            return Ok(());
        }
        let group = self.table.group();
        if seen.index > 0 && !group.has_committed(seen) {
            // A deposed leader may lack it.
            let confirmed = self.table.reader().ensure_linearizable().await;
            confirmed.map_err(|error| Status::unavailable(error.to_string()))?;
            if !group.has_committed(seen) {
                group.record_lost_change(seen, self.sidecar.rights.identity().map(AsRef::as_ref));
                return Err(Status::data_loss(ROLLBACK_ADVICE));
            }
        }
        self.checked_term = term;
        Ok(())
    }

    fn renew(&mut self, role: Role, renewal: Renewal) {
        let (now, proposer) = (self.table.reader().now(), self.table.proposer());
        match self.gate.admit_renewal(now, role, renewal) {
            Ok(proposal) => proposer.enqueue_renewal(renewal, proposal, self.origin()),
            Err(reply) => self.outbox.push_renewal(reply),
        }
    }

    /// Opens a session, or finds the existing one with the same key. Older streams of that session end at once, and
    /// their queued commands are dropped.
    fn open_session(&mut self, role: Role, mut open: OpenSession) -> Result<(), Status> {
        verify_open(&self.sidecar.rights, &mut open);
        self.sidecar.team = Some(Team(open.name_prefix.clone()));
        if role.serving_term.is_none() {
            self.leader_due = true;
            self.open_failed = true;
            return Ok(());
        }
        let table = self.table.group().applied_table();
        match table.read(|table, _| open_refusal(table, &open, self.lapse())) {
            Some(OpenRefusal::WrongIdentity) => return Err(wrong_identity()),
            Some(OpenRefusal::Lapsed(reason)) => return Err(Status::unauthenticated(reason)),
            None => {}
        }
        self.detach();
        self.session_key = Some(open.key);
        self.name_prefix_due = !open.name_prefix.is_empty() && !self.keeps_name_prefixes();
        self.identity = Arc::clone(&open.identity);
        self.claim_reports
            .report_session(&self.sidecar.rights, &open);
        self.table
            .dispatcher()
            .streams()
            .take_over(open.key, &self.outbox);
        let opened = find_or_open(self.table.clone(), open, self.origin());
        self.pending_open = Some(Box::pin(opened));
        Ok(())
    }

    fn keeps_name_prefixes(&self) -> bool {
        let reader = self.table.reader();
        reader.read(|table| table.has(Feature::NamePrefixes))
    }

    /// No frames are read meanwhile.
    fn is_opening(&self) -> bool {
        self.pending_open.is_some() || self.pending_attach.is_some()
    }

    fn finish_open(&mut self, opened: Result<Reply, RequestFailure>) -> Result<(), Status> {
        match opened {
            Ok(Reply::SessionOpened { session, .. }) => {
                // Without a key, this node has lost its leadership meanwhile.
                self.pending_attach = self.session_key.map(|key| {
                    let (table, outbox) = (self.table.clone(), Arc::clone(&self.outbox));
                    Box::new(SessionAttach::new(table, key, session, outbox))
                });
            }
            Ok(Reply::SessionTakenOver) => {
                return Err(Status::aborted(
                    "a newer process of this sidecar has taken over the session",
                ));
            }
            Ok(Reply::PrincipalMismatch) => {
                return Err(wrong_identity());
            }
            Ok(other) => unreachable!("an open has the reply {other:?}"),
            // The sidecar repeats the request when it learns which node leads.
            Err(RequestFailure::Overloaded | RequestFailure::Proposal(_)) => {
                self.leader_due = true;
                self.open_failed = true;
            }
        }
        self.continue_attach()
    }

    /// Does the next step of the attach, if there is one. Submits the parked operations after the last.
    fn continue_attach(&mut self) -> Result<(), Status> {
        match self.pending_attach.as_mut().map(|attach| attach.step()) {
            Some(AttachStep::Unfinished) => return Ok(()),
            Some(AttachStep::Attached { session, ttl }) => self.finish_attach(session, ttl),
            Some(AttachStep::SessionEnded) => {
                return Err(Status::aborted(
                    "the session ended while the stream attached to it",
                ));
            }
            Some(AttachStep::Detached) | None => {}
        }
        self.pending_attach = None;
        let role = self.leadership.borrow().role();
        for (operation, span) in std::mem::take(&mut self.parked_operations) {
            self.submit_operation(role, operation, false, span);
        }
        Ok(())
    }

    fn finish_attach(&mut self, session: SessionId, ttl: Duration) {
        self.gate
            .attach(&mut self.table.dispatcher().leader(), session, ttl);
        tracing::info!(%session, identity = %self.identity, "sidecar attached");
        if self.lapse().is_some() {
            self.log_credential();
        }
        // Usually no lock is closed, or one page is enough.
        let mut repetition = repeat_leave_requests(self.table.clone(), session).boxed();
        let is_finished = repetition.as_mut().now_or_never().is_some();
        self.leave_repetition = (!is_finished).then_some(repetition);
        self.rights_review = self.new_rights_review().map(|review| review.run().boxed());
    }

    fn submit_operation(
        &self,
        role: Role,
        operation: SequencedOperation,
        is_async: bool,
        span: SpanHandle,
    ) {
        let proposer = self.table.proposer();
        match self.gate.refusal(role, &operation) {
            Some(reply) => self.outbox.push_refusal(reply),
            None => proposer.enqueue_operation(operation, is_async, span, self.origin()),
        }
    }

    fn detach(&mut self) {
        (self.rights_review, self.leave_repetition) = (None, None);
        if let Some(key) = self.session_key.take() {
            let session = self.gate.detach(&mut self.table.dispatcher().leader());
            let streams = self.table.dispatcher().streams();
            streams.detach(key, session, &self.outbox);
        }
    }

    /// Reports the current leader. A node that does not lead sends no events; the sidecar gets the current state when it
    /// attaches to the leader.
    fn leader_frame(&mut self) -> v1::CoreFrame {
        self.leader_due = false;
        let leadership = self.leadership.borrow_and_update().clone();
        if !leadership.serving {
            self.detach();
            self.timers.set_wants_heartbeats(false);
        }
        let (id, address) = match &leadership.leader {
            Some((id, member)) => (*id, member.grpc_address.clone()),
            None => (0, String::new()),
        };
        let leader = v1::Leader {
            id,
            address,
            term: leadership.term,
            serving: leadership.serving,
            quorum_silence_ms: millis_u32(leadership.quorum_silence),
            open_failed: std::mem::take(&mut self.open_failed),
            slow: leadership.slowness.is_some_and(Slowness::delays_commits),
            slow_disk_node: match leadership.slowness {
                Some(Slowness::Disk(raft_id) | Slowness::SpareDisk(raft_id)) => raft_id,
                Some(Slowness::Commits) | None => 0,
            },
        };
        let trust_bundle = match std::mem::take(&mut self.trust_bundle_due) {
            true => self
                .sidecar
                .credentials
                .as_ref()
                .map(Credentials::trust_bundle),
            false => None,
        };
        let origin = self.table.reader().read(|table| table.origin().clone());
        let mut frame = v1::CoreFrame {
            leader: Some(leader),
            trust_bundle: trust_bundle.unwrap_or_default(),
            members: self.changed_members(leadership.members),
            predecessors: origin
                .predecessors
                .iter()
                .map(ToString::to_string)
                .collect(),
            restored_at: origin.restored_at.0,
            socket_addresses: self.socket_addresses(),
            region: self.sidecar.node_region.to_string(),
            identity: self
                .sidecar
                .rights
                .identity()
                .map_or_else(String::new, ToString::to_string),
            lapsed_credential: self.lapse().unwrap_or_default().to_owned(),
            ..self.empty_frame()
        };
        self.add_fleet(&mut frame);
        frame
    }

    /// For a sidecar whose name server has old addresses of the members.
    fn socket_addresses(&mut self) -> BTreeMap<String, String> {
        let Some(known) = &mut self.sidecar.known_addresses else {
            return BTreeMap::new();
        };
        let known = known.borrow_and_update().clone();
        let members = &self.leadership.borrow().members.nodes;
        let names = members.iter().map(|(_, name)| name);
        names
            .filter_map(|name| Some((name.clone(), known.get(name)?.to_string())))
            .collect()
    }

    fn add_fleet(&mut self, frame: &mut v1::CoreFrame) {
        let (sender, dispatcher) = (&mut self.policy_sender, self.table.dispatcher());
        let reader = self.table.reader();
        reader.read(|table| sender.add_fleet(&mut dispatcher.policy_feed(), table, frame));
    }

    /// The members, if they have changed since they were last sent.
    fn changed_members(&mut self, now: MemberList) -> Option<v1::Members> {
        let index = now
            .log_index
            .filter(|_| self.sent_members_index != now.log_index)?;
        self.sent_members_index = now.log_index;
        let nodes = now.nodes.into_iter();
        let nodes = nodes.map(|(id, address)| v1::Node {
            id,
            address,
            is_learner: now.learners.contains(&id),
        });
        Some(v1::Members {
            index,
            nodes: nodes.collect(),
        })
    }

    /// `None` if the only reason was a change of the policies that does not concern this sidecar.
    fn pending_frame(&mut self) -> Result<Option<v1::CoreFrame>, Status> {
        let mut frame = self.empty_frame();
        let filled = match self.outbox.is_feed_due() {
            true => self.fill_with_feed(&mut frame),
            false => self.outbox.fill_frame(&mut frame).map(|()| true),
        };
        match filled {
            Ok(has_messages) => {
                // The sidecar retries at this node only after the node's next status, and a stable leader would send none: rule S16.
                if let Some(refusal) = frame.queries.iter().find(|it| needs_leader(it)) {
                    let (identity, is_leader) = (&*self.identity, self.leadership.borrow().serving);
                    tracing::debug!(identity, is_leader, error = ?refusal.reply, "request refused");
                    self.timers.record_refusal();
                }
                self.has_sent_part |= frame.attached.as_ref().is_some_and(|it| it.more);
                refusals::prepare(self.table.reader(), &self.sidecar.rights, &mut frame);
                Ok(has_messages.then_some(frame))
            }
            Err(StreamEnd::Superseded) => Err(Status::aborted(
                "a newer stream has attached to the session",
            )),
            Err(StreamEnd::Unread) => Err(Status::resource_exhausted(
                "the sidecar does not read its messages",
            )),
            Err(StreamEnd::Gone) => Err(Status::cancelled("the stream has ended")),
        }
    }

    /// Works under the table's lock, so that the closures are those after the events of the frame. Returns whether it has added
    /// anything.
    fn fill_with_feed(&mut self, frame: &mut v1::CoreFrame) -> Result<bool, StreamEnd> {
        let (sender, outbox) = (&mut self.policy_sender, &self.outbox);
        let (empty_bytes, dispatcher) = (frame.encoded_len(), self.table.dispatcher());
        // A list of claims is encoded without the lock.
        frame.attached = outbox.take_attach_part();
        self.has_sent_part = self.table.reader().read(|table| {
            if frame.attached.is_none() {
                outbox.fill_frame(frame)?;
            }
            let has_turn = frame.encoded_len() < FRAME_FULL_BYTES && outbox.take_feed_turn();
            Ok(has_turn && sender.fill_frame(&mut dispatcher.policy_feed(), table, frame))
        })?;
        if self.has_sent_part {
            outbox.set_feed_due();
        }
        Ok(frame.encoded_len() > empty_bytes)
    }

    fn empty_frame(&self) -> v1::CoreFrame {
        // A commit of an unchecked term would replace the sidecar's evidence.
        let commit = self.table.group().last_commit();
        let commit = commit.filter(|it| Some(it.leader_id.term) == self.checked_term);
        v1::CoreFrame {
            last_commit: commit.as_ref().map(log_id_to_proto),
            cluster_id: self.table.group().cluster_id().to_owned(),
            from: self.table.group().raft_id(),
            sidecar_count: self.sidecar.permit.as_ref().map_or(0, |it| it.total()),
            overloaded: self.table.is_overloaded(),
            ..v1::CoreFrame::default()
        }
    }
}

impl Drop for SidecarStream {
    fn drop(&mut self) {
        self.detach();
        self.outbox.end(StreamEnd::Gone);
    }
}

/// Waits for a change of the trusted certificate authorities.
async fn trust_changed(changes: &mut Option<CredentialChanges>) {
    match changes {
        Some(changes) => changes.changed().await,
        None => std::future::pending().await,
    }
}

/// `None` if there will be no change.
async fn addresses_changed(known: &mut Option<watch::Receiver<KnownAddresses>>) -> Option<()> {
    known.as_mut()?.changed().await.ok()
}

async fn access_changed(watch: &mut Option<AccessWatch>) -> AccessChange {
    match watch {
        Some(watch) => watch.next_change().await,
        None => std::future::pending().await,
    }
}

async fn wait_for<T>(pending: &mut Option<BoxFuture<'static, T>>) -> T {
    match pending {
        Some(pending) => pending.await,
        None => std::future::pending().await,
    }
}

fn wrong_identity() -> Status {
    Status::permission_denied("the session belongs to another identity")
}

fn malformed_frame(error: ConvertError) -> Status {
    Status::invalid_argument(error.to_string())
}
