//! The calls of apps at one cluster. Each is one step of the lock manager, and perhaps a wait.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

use super::driver::Driver;
use crate::cluster_client::connection::StreamHost;
use crate::cluster_client::frame::{CallReply, CallRequest};
use crate::durable::calls::renewal_timeout;
use crate::lock_manager::responses::{
    ClaimResult, Completion, EventsResult, KeysResult, ReadAnswer, ReleaseResult, ViewResult,
};
use crate::lock_manager::state::LockManager;
use crate::service::{
    BreakAnswer, ClaimError, ClaimRequest, ClaimView, ClusterScope, Consistency, Denial,
    ModeStatus, ModeView, Page, ReleaseAnswer, ReleaseMode, SidecarMode, StatusView, TraceContext,
    Unavailable,
};
use crate::telemetry_event::TelemetryEvent;
use sidelock_config::limits::NODE_LONG_POLL_MAX;
use sidelock_platform::memory_budget::MemoryUse;
use sidelock_queries::AnyQuery;
use sidelock_table::claim::{ClaimInfo, LockRequest, Mode};
use sidelock_table::command::{ConsentVote, PolicySet, Transaction};
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::id::{ClaimId, LockName, OwnerId};
use sidelock_table::reply::{DurableReply, VoteReply};
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_wire::convert::durable::DurableRequest;

/// How often an event stream looks whether the cluster is back.
const EVENTS_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const LISTED_ITEMS_MAX: usize = 1_000;
const LISTED_ITEM_BYTES: usize = 1_024;

#[async_trait]
impl ClusterScope for Driver {
    async fn policies(&self) -> Result<Arc<PolicySet>, Unavailable> {
        // The sidecar is ready before it has a session, and gets the policies with the session.
        let bound = match self.current_mode() {
            SidecarMode::Normal => self.no_quorum_after,
            SidecarMode::Jeopardy | SidecarMode::ReadOnly => Duration::ZERO,
        };
        let known = tokio::time::timeout(bound, self.policies.known()).await;
        let known =
            known.map_err(|_elapsed| self.step(|manager, _| manager.unavailable_error()))?;
        Ok(Arc::new(self.name_prefix.own_policies(&known)))
    }

    async fn read_any(&self, query: AnyQuery, consistency: Consistency) -> ReadAnswer {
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
        let pick = |reply| match reply {
            CallReply::Break(answer) => Some(answer),
            CallReply::Durable(_) => None,
        };
        self.call_leader(request, pick).await
    }

    fn mode_view(&self) -> ModeView {
        self.step(|manager, now| manager.mode_view(now))
    }

    fn current_mode(&self) -> SidecarMode {
        // Each step records the mode, and every request makes a step before its response.
        self.mode_status.borrow().mode
    }

    fn subscribe_mode(&self) -> watch::Receiver<ModeStatus> {
        self.mode_status.subscribe()
    }

    fn contention(&self, window: TimeWindow, limit: usize) -> ContentionView {
        let now = self.clock.now();
        self.telemetry
            .contention(|tracker| tracker.report(now, window, limit))
    }

    fn full_name(&self, name: &LockName) -> Option<LockName> {
        self.name_prefix.add(name).ok()
    }
}

/// See the methods of [`crate::service::Sidecar`] with the same names.
impl Driver {
    pub async fn claim(
        &self,
        id: ClaimId,
        mut request: ClaimRequest,
        trace: TraceContext,
    ) -> ClaimResult {
        if self.policies.all().is_none() {
            // Otherwise the first claims at a new sidecar would escape the policies.
            self.policies().await.ok();
        }
        self.policies.apply(&mut request, &self.name_prefix)?;
        self.check_state_dir()?;
        let answer = self.submit_claim(id.clone(), request, trace).await;
        let answer = self.save_answer(&id, answer).await;
        answer.map_err(|error| self.policies.add_note(error, &self.name_prefix))
    }

    pub async fn consents(&self) -> Result<Vec<PendingConsent>, Unavailable> {
        let request = CallRequest::Durable(DurableRequest::ListConsents);
        let pick = |reply: CallReply| match reply.into_durable()? {
            DurableReply::Consents(pending) => Some(pending),
            _ => None,
        };
        let mut pending = self.call_leader(request, pick).await?;
        for lock in pending.iter_mut().flat_map(|it| &mut it.take.acquire.locks) {
            lock.name = self.name_prefix.strip(&lock.name);
        }
        Ok(pending)
    }

    pub async fn vote(
        &self,
        id: &ClaimId,
        approves: bool,
        reason: Arc<str>,
    ) -> Result<VoteReply, Unavailable> {
        let request = DurableRequest::Vote(ConsentVote {
            claim_id: id.clone(),
            // The node knows the identity.
            identity: "".into(),
            approves,
            reason,
        });
        let pick = |reply: CallReply| match reply.into_durable()? {
            DurableReply::Voted(reply) => Some(reply),
            _ => None,
        };
        self.call_leader(CallRequest::Durable(request), pick).await
    }

    pub async fn claim_view(&self, id: &ClaimId, after: Option<u64>, wait: Duration) -> ViewResult {
        let end = self.clock.now() + wait;
        let left = || Some(end.since(self.clock.now())).filter(|left| !left.is_zero());
        let poll =
            |manager: &mut LockManager, now| manager.poll_claim(now, id, after, end.since(now));
        // When the wait is over, the next call reads the present state.
        let view = loop {
            let is_last = left().is_none();
            match self.ask_within(Some(id), left, poll).await {
                Some(view) => break view?,
                None if is_last => return Err(Unavailable::Draining.into()),
                None => {}
            }
        };
        self.wait_until_claim_saved(id).await?;
        Ok(view)
    }

    pub async fn renew(
        &self,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> ViewResult {
        if let Some(ttl) = ttl
            && self.policies.all().is_some_and(|all| !all.is_empty())
        {
            let claim = self.claim_view(id, None, Duration::ZERO).await?;
            let locks = claim.locks.iter();
            let names = locks.flat_map(|lock| self.name_prefix.add(&lock.name));
            self.policies.check_renewal(ttl, names)?;
        }
        let unknown = |error: Unavailable| error.with_unknown_outcome(Some(id.clone()));
        let renew =
            |manager: &mut LockManager, now| manager.renew_by_id(now, id, ttl, value.clone());
        // A claim of the session waits only if it publishes a value.
        let is_in_session = || self.step(|manager, now| manager.is_in_session(now, id));
        let bound = || match value.is_some() && is_in_session() {
            true => Some(self.no_quorum_after),
            false => Some(renewal_timeout(self.no_quorum_after)),
        };
        let renewed = self.ask_within(None, bound, renew).await;
        // Without a response, the lease is renewed, but the value may not be published.
        let outage = || unknown(self.step(|manager, _| manager.unavailable_error()));
        let view = renewed.ok_or_else(outage)??;
        self.wait_until_claim_saved(id).await.map_err(unknown)?;
        Ok(view)
    }

    pub async fn transact(&self, transaction: Transaction, trace: TraceContext) -> KeysResult {
        self.ask(|manager, now| manager.transact(now, transaction, trace))
            .await?
    }

    pub fn claims(&self, limit: usize, cursor: Option<&str>) -> Page<ClaimView> {
        let mut page = self.step(|manager, now| {
            let page = manager.list_claims(now, limit, cursor);
            manager.mark_listed(&page);
            page
        });
        page.items
            .retain(|claim| self.is_claim_saved(&claim.claim_id));
        page
    }

    pub async fn claim_events(&self, id: &ClaimId, after: Option<u64>) -> EventsResult {
        let poll = |manager: &mut LockManager, now| manager.poll_events(now, id, after);
        loop {
            let events = match self.ask_within(Some(id), || None, poll).await {
                // A stream that has begun goes on when the cluster is back.
                Some(Err(ClaimError::Unavailable(error)))
                    if after.is_some() && !matches!(error, Unavailable::Moved { .. }) =>
                {
                    tokio::time::sleep(EVENTS_RETRY_INTERVAL).await;
                    continue;
                }
                events => events.transpose()?.unwrap_or_default(),
            };
            let was_saved = self.is_claim_saved(id);
            match self.wait_until_claim_saved(id).await {
                Ok(()) if was_saved => return Ok(events),
                // The times in the events are outdated.
                Ok(()) => {}
                Err(_stalled) => tokio::time::sleep(EVENTS_RETRY_INTERVAL).await,
            }
        }
    }

    pub fn status(&self) -> StatusView {
        let nodes = self.node_directory();
        let tunnel = self.links().tunnel();
        let to_leader = tunnel.as_ref().map(|it| (self.tunnel_node, &*it.address));
        let addresses = nodes.addresses().chain(to_leader);
        let mut status = self.step(|manager, now| manager.status_view(now, addresses));
        if let Some((tunnel, view)) = tunnel.zip(status.cores.last_mut()) {
            view.through = tunnel.carrier.as_deref().map(str::to_owned);
        }
        status
    }

    pub fn record_refused_key(&self, lock: &LockName, mut info: ClaimInfo, token: u64) {
        // Each try of a Redis client has another owner, which would end the series.
        info.owner = OwnerId::of(&info.claim_id);
        let lock = LockRequest {
            name: lock.clone(),
            mode: Mode::Exclusive,
        };
        let event = TelemetryEvent::refused_try(lock, info, token);
        self.telemetry.record_events(self.clock.now(), vec![event]);
    }

    async fn submit_claim(
        &self,
        id: ClaimId,
        request: ClaimRequest,
        trace: TraceContext,
    ) -> ClaimResult {
        let waiting = match self.step_or_wait(Some(&id), |manager, now| {
            manager.claim(now, id.clone(), request, trace)
        }) {
            Ok(done) => return done,
            Err(waiting) => waiting,
        };
        let granted = waiting.result().await.ok_or(Unavailable::Draining)??;
        // Time has passed since the grant, so the claim is checked again.
        self.step(|manager, now| manager.confirm_grant(now, granted))
    }

    /// For [`ReleaseMode::Unused`], the fleet first gives the claim back.
    pub async fn release(&self, id: &ClaimId, mode: ReleaseMode) -> ReleaseResult {
        let release = |manager: &mut LockManager, now| {
            if mode == ReleaseMode::Async
                && let Some(result) = manager.release_async(now, id)
            {
                return Completion::Ready(result);
            }
            manager.release_by_id(now, id, mode == ReleaseMode::Unused)
        };
        let bound = || Some(self.no_quorum_after);
        let answer = self.ask_within(None, bound, release).await;
        let saved = self.wait_until_saved().await;
        saved.map_err(|error| error.with_unknown_outcome(Some(id.clone())))?;
        // The release is sent until the cluster has applied it.
        answer.unwrap_or(Ok(ReleaseAnswer::Accepted))
    }

    /// Undoes the request with this id, and waits until the cluster has undone a durable one. Below table version 3, a release
    /// that overtook the give-back would start the minimum hold.
    pub(crate) async fn give_back(&self, id: &ClaimId) -> ReleaseAnswer {
        self.step(|manager, now| manager.give_back(now, id));
        let end = self.clock.now() + self.no_quorum_after;
        while let Err(waiting) =
            self.step_or_wait(None, |manager, _| manager.wait_for_give_back(id))
        {
            let response = tokio::time::timeout(end.since(self.clock.now()), waiting.result());
            if !matches!(response.await, Ok(Some(_))) {
                return ReleaseAnswer::Accepted;
            }
        }
        ReleaseAnswer::Released
    }

    /// `pick` returns `None` if the node has sent the reply to another request.
    async fn call_leader<T>(
        &self,
        request: CallRequest,
        pick: fn(CallReply) -> Option<T>,
    ) -> Result<T, Unavailable> {
        let reply = self.ask(|manager, now| manager.call(now, request)).await?;
        let picked = reply.and_then(|reply| pick(reply).ok_or(Unavailable::WRONG_REPLY));
        picked.inspect_err(log_wrong_reply)
    }

    /// Reads until there is news or the query's wait is over. The query has the cluster's names, and the result the app's.
    async fn poll(&self, query: &AnyQuery, consistency: Consistency) -> ReadAnswer {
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
    async fn read_once(&self, query: AnyQuery, consistency: Consistency) -> ReadAnswer {
        let shows_local_grants = query.profile().shows_local_grants;
        let reserved = list_bytes(&query).map(|it| self.memory.reserve(MemoryUse::Requests, it));
        let _reply_memory = reserved.transpose().map_err(Unavailable::MemoryFull)?;
        let read = self.ask(|manager, now| manager.read(now, query, consistency));
        let read = read.await?.inspect_err(log_wrong_reply)?;
        if shows_local_grants {
            self.wait_until_saved().await?;
        }
        Ok(read)
    }
}

/// What a list reserves while it waits. That bounds how many large replies arrive at once.
fn list_bytes(query: &AnyQuery) -> Option<usize> {
    Some(query.profile().items_max?.min(LISTED_ITEMS_MAX) * LISTED_ITEM_BYTES)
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
