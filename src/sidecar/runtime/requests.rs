//! The calls of the HTTP API. Each is one step of the lock manager, and perhaps a wait.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

use super::driver::{Driver, DriverState, PendingCall};
use crate::cluster_client::connection::StreamHost;
use crate::cluster_client::frame::{CallReply, CallRequest};
use crate::lock_manager::state::CallerResponse;
use crate::service::{
    Binding, BreakAnswer, ClaimAnswer, ClaimError, ClaimEvent, ClaimRequest, ClaimView,
    Consistency, Denial, DrainView, ModeStatus, ModeView, Page, ReadResult, ReleaseAnswer, Sidecar,
    SidecarMode, StatusView, TraceContext, Unavailable,
};
use crate::telemetry_event::TelemetryEvent;
use sidelock_config::limits::NODE_LONG_POLL_MAX;
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse};
use sidelock_table::claim::{ClaimInfo, LockRequest, Mode};
use sidelock_table::command::{ConsentVote, PolicySet, Transaction};
use sidelock_table::durable::key_view::KeysReply;
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::id::{ClaimId, LockName, OwnerId};
use sidelock_table::reply::{DurableReply, VoteReply};
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_telemetry::sidecar_metrics::SidecarMetrics;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::queries::{AnyOutput, AnyQuery, NamePrefix};

/// How often an event stream looks whether the cluster is back.
const EVENTS_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const LISTED_ITEMS_MAX: usize = 1_000;
const LISTED_ITEM_BYTES: usize = 1_024;

#[async_trait]
impl Sidecar for Driver {
    async fn claim(
        &self,
        id: ClaimId,
        mut request: ClaimRequest,
        trace: TraceContext,
    ) -> Result<ClaimAnswer, ClaimError> {
        let name_prefix = self.name_prefix();
        if self.policies.all().is_none() {
            // Otherwise the first claims at a new sidecar would escape the policies.
            self.policies().await.ok();
        }
        self.policies.apply(&mut request, &name_prefix)?;
        self.check_state_dir()?;
        let answer = self.submit_claim(id.clone(), request, trace).await;
        let answer = self.save_answer(&id, answer).await;
        answer.map_err(|error| self.policies.add_note(error, &name_prefix))
    }

    async fn policies(&self) -> Result<Arc<PolicySet>, Unavailable> {
        // The sidecar is ready before it has a session, and gets the policies with the session.
        let bound = match self.current_mode() {
            SidecarMode::Normal => self.no_quorum_after,
            SidecarMode::Jeopardy | SidecarMode::ReadOnly => Duration::ZERO,
        };
        let known = tokio::time::timeout(bound, self.policies.known()).await;
        let known = known
            .map_err(|_elapsed| self.step(|state, _| state.lock_manager.unavailable_error()))?;
        Ok(Arc::new(self.name_prefix.own_policies(&known)))
    }

    async fn consents(&self) -> Result<Vec<PendingConsent>, ClaimError> {
        let DurableReply::Consents(mut pending) =
            self.ask_about_consent(DurableRequest::ListConsents).await?
        else {
            return Err(unexpected_reply_error().into());
        };
        for lock in pending.iter_mut().flat_map(|it| &mut it.take.acquire.locks) {
            lock.name = self.name_prefix.strip(&lock.name);
        }
        Ok(pending)
    }

    async fn vote(
        &self,
        id: &ClaimId,
        approves: bool,
        reason: Arc<str>,
    ) -> Result<VoteReply, ClaimError> {
        let request = DurableRequest::Vote(ConsentVote {
            claim_id: id.clone(),
            // The node knows the identity.
            identity: "".into(),
            approves,
            reason,
        });
        match self.ask_about_consent(request).await? {
            DurableReply::Voted(reply) => Ok(reply),
            _another => Err(unexpected_reply_error().into()),
        }
    }

    async fn claim_view(
        &self,
        id: &ClaimId,
        after: Option<u64>,
        wait: Duration,
    ) -> Result<ClaimView, ClaimError> {
        let view = self.poll_claim(id, after, wait).await?;
        self.wait_until_claim_saved(id).await?;
        Ok(view)
    }

    async fn renew(
        &self,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Result<ClaimView, ClaimError> {
        if let Some(ttl) = ttl
            && self.policies.all().is_some_and(|all| !all.is_empty())
        {
            let claim = self.claim_view(id, None, Duration::ZERO).await?;
            let name_prefix = self.name_prefix();
            let names = claim
                .locks
                .iter()
                .flat_map(|lock| name_prefix.add(&lock.name));
            self.policies.check_renewal(ttl, names)?;
        }
        let published = self.step_or_wait(None, |state, now| {
            state.lock_manager.renew_by_id(now, id, ttl, value)
        });
        let response = match published {
            Ok(done) => Some(CallerResponse::Renew(done)),
            Err(waiting) => self.wait_for_response(waiting).await,
        };
        match response {
            Some(CallerResponse::Renew(view)) => {
                let view = view?;
                let saved = self.wait_until_claim_saved(id).await;
                saved.map_err(|error| error.with_unknown_outcome(Some(id.clone())))?;
                Ok(view)
            }
            // The lease is renewed, but the value may not be published.
            _silent => Err(self
                .step(|state, _| state.lock_manager.unavailable_error())
                .with_unknown_outcome(Some(id.clone()))
                .into()),
        }
    }

    async fn transact(&self, transaction: Transaction) -> Result<KeysReply, ClaimError> {
        self.transact_traced(transaction, TraceContext::default())
            .await
    }

    async fn transact_traced(
        &self,
        transaction: Transaction,
        trace: TraceContext,
    ) -> Result<KeysReply, ClaimError> {
        match self.step_or_wait(None, |state, now| {
            state.lock_manager.transact(now, transaction, trace)
        }) {
            Ok(done) => done,
            Err(waiting) => match waiting.response().await {
                Some(CallerResponse::Keys(result)) => result,
                other => Err(missing_response_error(other).into()),
            },
        }
    }

    async fn release(&self, id: &ClaimId) -> Result<ReleaseAnswer, ClaimError> {
        self.release_claim(id, false).await
    }

    async fn release_async(&self, id: &ClaimId) -> Result<ReleaseAnswer, ClaimError> {
        match self.step(|state, now| state.lock_manager.release_async(now, id)) {
            Some(result) => self.save_release(id, result).await,
            None => self.release(id).await,
        }
    }

    async fn release_unused(&self, id: &ClaimId) -> Result<ReleaseAnswer, ClaimError> {
        match self.give_back(id).await {
            ReleaseAnswer::Released => self.release_claim(id, true).await,
            ReleaseAnswer::Accepted => Ok(ReleaseAnswer::Accepted),
        }
    }

    fn claims(&self, limit: usize, cursor: Option<&str>) -> Page<ClaimView> {
        let mut page = self.step(|state, now| {
            let page = state.lock_manager.list_claims(now, limit, cursor);
            state.lock_manager.mark_listed(&page);
            page
        });
        page.items
            .retain(|claim| self.is_claim_saved(&claim.claim_id));
        page
    }

    async fn claim_events(
        &self,
        id: &ClaimId,
        after: Option<u64>,
    ) -> Result<Vec<ClaimEvent>, ClaimError> {
        loop {
            let events = self.poll_events(id, after).await?;
            let was_saved = self.is_claim_saved(id);
            match self.wait_until_claim_saved(id).await {
                Ok(()) if was_saved => return Ok(events),
                // The times in the events are outdated.
                Ok(()) => {}
                Err(_stalled) => tokio::time::sleep(EVENTS_RETRY_INTERVAL).await,
            }
        }
    }

    fn bind_stream(&self, id: &ClaimId, binding: Binding) -> Result<(), ClaimError> {
        self.step(|state, now| state.lock_manager.bind_stream(now, id, binding))
    }

    fn extend_bound_lease(&self, id: &ClaimId) {
        self.step(|state, now| state.lock_manager.extend_bound_lease(now, id));
    }

    fn unbind_stream(&self, id: &ClaimId, binding: Binding, closed_by_app: bool) {
        self.step(|state, now| {
            state
                .lock_manager
                .unbind_stream(now, id, binding, closed_by_app)
        });
    }

    async fn read_any(
        &self,
        query: AnyQuery,
        consistency: Consistency,
    ) -> Result<ReadResult<AnyOutput>, Unavailable> {
        let consistency = query.consistency(consistency);
        // A name that is too long cannot be claimed through this sidecar, so it is not shown either.
        let own = query.add_prefix(&self.name_prefix);
        let own = own.ok_or(Unavailable::Forbidden(Denial::default()))?;
        let mut read = self.poll(&own, consistency).await?;
        for part in query.shared_parts(&self.name_prefix) {
            match self.poll(&part, consistency).await {
                Ok(shared) => {
                    read.linearizable &= shared.linearizable;
                    read.age = read.age.max(shared.age);
                    read.value = query.merge(read.value, shared.value);
                }
                // A list shows what the rules allow.
                Err(Unavailable::Forbidden(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    async fn break_lock(
        &self,
        name: &LockName,
        reason: Arc<str>,
        force: bool,
    ) -> Result<BreakAnswer, Unavailable> {
        let name = self
            .full_name(name)
            .ok_or(Unavailable::Forbidden(Denial::default()))?;
        let request = CallRequest::Break {
            name,
            reason,
            force,
        };
        match self.call_leader(request).await? {
            CallReply::Break(answer) => Ok(answer),
            CallReply::Durable(_) => Err(unexpected_reply_error()),
        }
    }

    fn mode_view(&self) -> ModeView {
        self.step(|state, now| state.lock_manager.mode_view(now))
    }

    fn end_rest(&self) {
        self.step(|state, now| state.lock_manager.end_rest(now));
    }

    fn current_mode(&self) -> SidecarMode {
        // Each step records the mode, and every request makes a step before its response.
        self.mode_status.borrow().mode
    }

    fn subscribe_mode(&self) -> watch::Receiver<ModeStatus> {
        self.mode_status.subscribe()
    }

    fn is_draining(&self) -> bool {
        self.step(|state, _| state.lock_manager.is_draining())
    }

    fn drain(&self) -> DrainView {
        self.start_drain()
    }

    fn status(&self) -> StatusView {
        let nodes = self.node_directory();
        let tunnel = self.links().tunnel();
        let to_leader = tunnel.as_ref().map(|it| (self.tunnel_node, &*it.address));
        let addresses = nodes.addresses().chain(to_leader);
        let mut status = self.step(|state, now| state.lock_manager.status_view(now, addresses));
        if let Some((tunnel, view)) = tunnel.zip(status.cores.last_mut()) {
            view.through = tunnel.carrier.as_deref().map(str::to_owned);
        }
        status
    }

    fn contention(&self, window: TimeWindow, limit: usize) -> ContentionView {
        let now = self.clock.now();
        self.telemetry
            .contention(|tracker| tracker.report(now, window, limit))
    }

    fn record_refused_key(&self, lock: &LockName, mut info: ClaimInfo, token: u64) {
        // Each try of a Redis client has another owner, which would end the series.
        info.owner = OwnerId::of(&info.claim_id);
        let lock = LockRequest {
            name: lock.clone(),
            mode: Mode::Exclusive,
        };
        let event = TelemetryEvent::refused_try(lock, info, token);
        self.telemetry.record_events(self.clock.now(), vec![event]);
    }

    fn full_name(&self, name: &LockName) -> Option<LockName> {
        self.name_prefix.add(name).ok()
    }

    fn memory_budget(&self) -> &MemoryBudget {
        &self.memory
    }

    fn metrics(&self) -> &SidecarMetrics {
        &self.telemetry.metrics
    }
}

impl Driver {
    async fn submit_claim(
        &self,
        id: ClaimId,
        request: ClaimRequest,
        trace: TraceContext,
    ) -> Result<ClaimAnswer, ClaimError> {
        let waiting = match self.step_or_wait(Some(&id), |state, now| {
            state.lock_manager.claim(now, id.clone(), request, trace)
        }) {
            Ok(done) => return done,
            Err(waiting) => waiting,
        };
        match waiting.response().await {
            // Time has passed since the grant, so the claim is checked again.
            Some(CallerResponse::Claim(Ok(granted))) => {
                self.step(|state, now| state.lock_manager.confirm_grant(now, granted))
            }
            Some(CallerResponse::Claim(Err(error))) => Err(error),
            other => Err(missing_response_error(other).into()),
        }
    }

    async fn poll_claim(
        &self,
        id: &ClaimId,
        after: Option<u64>,
        wait: Duration,
    ) -> Result<ClaimView, ClaimError> {
        let end = self.clock.now() + wait;
        loop {
            let left = end.since(self.clock.now());
            let response = match self.step_or_wait(Some(id), |state, now| {
                state.lock_manager.poll_claim(now, id, after, left)
            }) {
                Ok(done) => return done,
                Err(waiting) if left.is_zero() => waiting.response().await,
                Err(waiting) => waiting.response_within(left).await,
            };
            match response {
                Some(CallerResponse::View(view)) => return view,
                None if left.is_zero() => return Err(missing_response_error(None).into()),
                _changed_or_over => {}
            }
        }
    }

    async fn poll_events(
        &self,
        id: &ClaimId,
        after: Option<u64>,
    ) -> Result<Vec<ClaimEvent>, ClaimError> {
        loop {
            let waiting = match self.step_or_wait(Some(id), |state, now| {
                state.lock_manager.poll_events(now, id, after)
            }) {
                Ok(done) => return done,
                Err(waiting) => waiting,
            };
            match waiting.response().await {
                // A stream that has begun goes on when the cluster is back.
                Some(CallerResponse::Events(Err(ClaimError::Unavailable(error))))
                    if after.is_some() && !matches!(error, Unavailable::Moved { .. }) =>
                {
                    tokio::time::sleep(EVENTS_RETRY_INTERVAL).await;
                }
                Some(CallerResponse::Events(events)) => return events,
                Some(_changed) => {}
                None => return Ok(Vec::new()),
            }
        }
    }

    /// Releases a claim. With `is_unused`, the cluster skips the minimum hold of a durable one.
    pub(crate) async fn release_claim(
        &self,
        id: &ClaimId,
        is_unused: bool,
    ) -> Result<ReleaseAnswer, ClaimError> {
        let answer = self.submit_release(id, is_unused).await;
        self.save_release(id, answer).await
    }

    async fn save_release(
        &self,
        id: &ClaimId,
        answer: Result<ReleaseAnswer, ClaimError>,
    ) -> Result<ReleaseAnswer, ClaimError> {
        let saved = self.wait_until_saved().await;
        saved.map_err(|error| error.with_unknown_outcome(Some(id.clone())))?;
        answer
    }

    async fn submit_release(
        &self,
        id: &ClaimId,
        is_unused: bool,
    ) -> Result<ReleaseAnswer, ClaimError> {
        loop {
            let waiting = match self.step_or_wait(None, |state, now| {
                state.lock_manager.release_by_id(now, id, is_unused)
            }) {
                Ok(done) => return done,
                Err(waiting) => waiting,
            };
            match self.wait_for_response(waiting).await {
                Some(CallerResponse::Release(answer)) => return answer,
                Some(CallerResponse::ClaimChanged) => {}
                // The release is sent until the cluster has applied it.
                _silent => return Ok(ReleaseAnswer::Accepted),
            }
        }
    }

    /// Undoes the request with this id, and waits until the cluster has undone a durable one. Below table version 3, a release
    /// that overtook the give-back would start the minimum hold.
    pub(crate) async fn give_back(&self, id: &ClaimId) -> ReleaseAnswer {
        let end = self.step(|state, now| {
            state.lock_manager.give_back(now, id);
            now + state.lock_manager.no_quorum_after()
        });
        while let Err(waiting) =
            self.step_or_wait(None, |state, _| state.lock_manager.wait_for_give_back(id))
        {
            let response = tokio::time::timeout(end.since(self.clock.now()), waiting.response());
            if !matches!(response.await, Ok(Some(_))) {
                return ReleaseAnswer::Accepted;
            }
        }
        ReleaseAnswer::Released
    }

    /// The prefix of all lock names.
    pub(crate) fn name_prefix(&self) -> NamePrefix {
        self.name_prefix.clone()
    }

    async fn ask_about_consent(
        &self,
        request: DurableRequest,
    ) -> Result<DurableReply, Unavailable> {
        match self.call_leader(CallRequest::Durable(request)).await? {
            CallReply::Durable(reply) => Ok(*reply),
            CallReply::Break(_) => Err(unexpected_reply_error()),
        }
    }

    async fn call_leader(&self, request: CallRequest) -> Result<CallReply, Unavailable> {
        match self.step_or_wait(None, |state, now| state.lock_manager.call(now, request)) {
            Ok(done) => done,
            Err(waiting) => match waiting.response().await {
                Some(CallerResponse::Call(reply)) => reply.inspect_err(log_wrong_reply),
                other => Err(missing_response_error(other)),
            },
        }
    }

    /// Reads until there is news or the query's wait is over. The query has the cluster's names, and the result the app's.
    async fn poll(
        &self,
        query: &AnyQuery,
        consistency: Consistency,
    ) -> Result<ReadResult<AnyOutput>, Unavailable> {
        let end = self.clock.now() + query.wait();
        loop {
            let left = end.since(self.clock.now()).min(NODE_LONG_POLL_MAX);
            let mut read = self.read_once(query.with_wait(left), consistency).await?;
            if query.is_news(&read.value) || self.clock.now() >= end {
                query.strip_prefix(&mut read.value, &self.name_prefix);
                return Ok(read);
            }
        }
    }

    /// Names have the sidecar's prefix.
    async fn read_once(
        &self,
        query: AnyQuery,
        consistency: Consistency,
    ) -> Result<ReadResult<AnyOutput>, Unavailable> {
        let shows_local_grants = query.shows_local_grants();
        let reserved = list_bytes(&query).map(|it| self.memory.reserve(MemoryUse::Requests, it));
        let _reply_memory = reserved.transpose().map_err(Unavailable::MemoryFull)?;
        let outcome = |state: &mut DriverState, now: Instant| {
            state.lock_manager.read(now, query, consistency)
        };
        let read = match self.step_or_wait(None, outcome) {
            Ok(done) => done,
            Err(waiting) => match waiting.response().await {
                Some(CallerResponse::Read(read)) => read.inspect_err(log_wrong_reply),
                other => Err(missing_response_error(other)),
            },
        }?;
        if shows_local_grants {
            self.wait_until_saved().await?;
        }
        Ok(read)
    }

    /// Waits for a response as long as requests are held without a quorum. `None` if there was none.
    async fn wait_for_response(&self, waiting: PendingCall<'_>) -> Option<CallerResponse> {
        waiting.response_within(self.no_quorum_after).await
    }
}

/// What a list reserves while it waits. That bounds how many large replies arrive at once.
fn list_bytes(query: &AnyQuery) -> Option<usize> {
    Some(query.items_max()?.min(LISTED_ITEMS_MAX) * LISTED_ITEM_BYTES)
}

/// The error for a call without a response of the right type: the sidecar stops, or there is a bug.
fn missing_response_error(answer: Option<CallerResponse>) -> Unavailable {
    match answer {
        None => Unavailable::Draining,
        Some(_) => unexpected_reply_error(),
    }
}

/// The error for a reply to another request, which no node sends.
fn unexpected_reply_error() -> Unavailable {
    log_wrong_reply(&Unavailable::WRONG_REPLY);
    Unavailable::WRONG_REPLY
}

fn log_wrong_reply(error: &Unavailable) {
    match error {
        Unavailable::OutcomeUnknown { cause, .. } => log_wrong_reply(cause),
        _ if *error == Unavailable::WRONG_REPLY => {
            tracing::error!("a cluster node sent the reply to another request")
        }
        _ => {}
    }
}
