//! The calls of the HTTP API. Each goes to the cluster with the lock or the claim, or to all clusters.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

use super::members::Member;
use super::merged_lists::{merge_claims, merge_contention, merge_modes, merge_status};
use super::router::FleetSidecar;
use crate::lock_manager::responses::{
    ClaimResult, EventsResult, KeysResult, ReadAnswer, ReleaseResult, ViewResult,
};
use crate::lock_manager::state::LockManager;
use crate::service::{
    Binding, BreakAnswer, ClaimError, ClaimRequest, ClaimView, ClusterScope, Consistency,
    ContentionView, DrainView, ModeStatus, ModeView, OutageSwitch, Page, ReadResult, ReleaseAnswer,
    ReleaseMode, Sidecar, SidecarMode, StatusView, TimeWindow, TraceContext, Unavailable,
};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_queries::{AnyQuery, Scope};
use sidelock_table::claim::ClaimInfo;
use sidelock_table::command::{PolicySet, Transaction};
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::FIRST_CLUSTER;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_table::reply::VoteReply;
use sidelock_telemetry::metrics::sidecar_metrics::SidecarMetrics;

/// How long a transaction waits for a slot that moves: longer than a slot stays closed by default, and shorter than the Redis
/// port waits before it assumes an outage.
const TRANSACTION_MOVE_WAIT: Duration = Duration::from_millis(2_100);

#[async_trait]
impl ClusterScope for FleetSidecar {
    async fn policies(&self) -> Result<Arc<PolicySet>, Unavailable> {
        self.default_member().driver.policies().await
    }

    async fn read_any(&self, query: AnyQuery, consistency: Consistency) -> ReadAnswer {
        let (query, consistency) = (&query, query.consistency(consistency));
        let read = |member: Arc<Member>| async move {
            member.driver.read_any(query.clone(), consistency).await
        };
        match query.scope() {
            Scope::Lock(name) => self.read_lock(name, query, consistency).await,
            Scope::HistoryOf(_) | Scope::AllClusters => {
                let merge = |one, other| query.merge(one, other);
                self.read_all(consistency, read, merge).await
            }
            Scope::OneCluster => {
                let member = self.default_member();
                let mut result = read(member.clone()).await?;
                let covered = self.cluster_name(&member);
                result.missing_clusters = self.cluster_names();
                result.missing_clusters.retain(|name| *name != covered);
                Ok(result)
            }
        }
    }

    async fn break_lock(
        &self,
        name: &LockName,
        reason: Arc<str>,
        force: bool,
    ) -> Result<BreakAnswer, Unavailable> {
        self.follow_for(self.outage_timeout(), self.slot_of(name), |member| {
            let reason = reason.clone();
            async move { member.driver.break_lock(name, reason, force).await }
        })
        .await
    }

    fn mode_view(&self) -> ModeView {
        let members = self.members_in_use();
        let views = members.iter();
        let views = views.map(|member| (self.cluster_name(member), member.driver.mode_view()));
        merge_modes(views.collect())
    }

    fn current_mode(&self) -> SidecarMode {
        match self.has_fleet() {
            true => self.mode.borrow().mode,
            false => self.home().driver.current_mode(),
        }
    }

    fn subscribe_mode(&self) -> watch::Receiver<ModeStatus> {
        self.mode.subscribe()
    }

    fn contention(&self, window: TimeWindow, limit: usize) -> ContentionView {
        let members = self.members_in_use();
        let views = members.iter();
        let views = views.map(|member| member.driver.contention(window, limit));
        merge_contention(views.collect(), window, limit)
    }

    fn full_name(&self, name: &LockName) -> Option<LockName> {
        self.home().driver.full_name(name)
    }
}

#[async_trait]
impl Sidecar for FleetSidecar {
    async fn claim(&self, id: ClaimId, request: ClaimRequest, trace: TraceContext) -> ClaimResult {
        if request.is_durable && !self.knows_clusters() {
            // Another cluster may have the id. After an error, the driver refuses the claim.
            self.home().driver.policies().await.ok();
        }
        let started = self.now();
        if !self.has_fleet() {
            let driver = &self.home().driver;
            let claimed = driver.claim(id.clone(), request.clone(), trace.clone());
            match claimed.await {
                // The cluster has become part of a fleet meanwhile.
                Err(ClaimError::Unavailable(Unavailable::Moved { .. })) => {}
                result => return result,
            }
        }
        // Boxed, so that claims without a fleet need less memory.
        Box::pin(self.claim_in_fleet(id, request, trace, started)).await
    }

    fn slot_for_id(&self, request: &ClaimRequest) -> Option<HashSlot> {
        let lock = request.locks.first().filter(|_| self.has_fleet())?;
        Some(self.slot_of(&lock.name))
    }

    async fn consents(
        &self,
        consistency: Consistency,
    ) -> Result<ReadResult<Vec<PendingConsent>>, Unavailable> {
        let read = |member: Arc<Member>| async move {
            member.driver.consents().await.map(ReadResult::current)
        };
        let merge = |one: Vec<PendingConsent>, other| [one, other].concat();
        self.read_all(consistency, read, merge).await
    }

    async fn vote(
        &self,
        id: &ClaimId,
        approves: bool,
        reason: Arc<str>,
    ) -> Result<VoteReply, ClaimError> {
        if !self.has_fleet() {
            match self.home().driver.vote(id, approves, reason.clone()).await {
                Ok(VoteReply::UnknownClaim) if self.has_fleet() => {}
                result => return Ok(result?),
            }
        }
        let mut outage = None;
        for member in self.members_for_vote(id).await? {
            match member.driver.vote(id, approves, reason.clone()).await {
                Ok(VoteReply::UnknownClaim) => {}
                Ok(decided) => return Ok(decided),
                Err(error) => outage = Some(error),
            }
        }
        match outage {
            Some(error) => Err(error.into()),
            None => Ok(VoteReply::UnknownClaim),
        }
    }

    async fn claim_view(&self, id: &ClaimId, after: Option<u64>, wait: Duration) -> ViewResult {
        let deadline = self.now() + wait;
        self.follow_claim(id, |member| async move {
            let left = deadline.since(self.now());
            member.driver.claim_view(id, after, left).await
        })
        .await
    }

    async fn renew(
        &self,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> ViewResult {
        self.follow_claim(id, |member| {
            let value = value.clone();
            async move { member.driver.renew(id, ttl, value).await }
        })
        .await
    }

    async fn transact(&self, transaction: Transaction, trace: TraceContext) -> KeysResult {
        let names: Vec<&LockName> = transaction.compares.iter().map(|it| &it.lock).collect();
        let Some(first) = names.first() else {
            return self.home().driver.transact(transaction, trace).await;
        };
        let (names, transaction, trace) = (&names, &transaction, &trace);
        let result = self.follow_for(
            TRANSACTION_MOVE_WAIT,
            self.slot_of(first),
            |member| async move {
                // Each attempt can show that another key has moved.
                if names.len() > 1
                    && let Err(error) = self.common_cluster(names).await
                {
                    return Ok(Err(error));
                }
                match member
                    .driver
                    .transact(transaction.clone(), trace.clone())
                    .await
                {
                    Err(ClaimError::Unavailable(error)) => Err(error),
                    result => Ok(result),
                }
            },
        );
        result.await?
    }

    async fn release(&self, id: &ClaimId, mode: ReleaseMode) -> ReleaseResult {
        if mode == ReleaseMode::Unused
            && self.known_member(id).driver.give_back(id).await == ReleaseAnswer::Accepted
        {
            return Ok(ReleaseAnswer::Accepted);
        }
        let release = |member: Arc<Member>| async move { member.driver.release(id, mode).await };
        self.follow_claim(id, release).await
    }

    fn claims(&self, limit: usize, cursor: Option<&str>) -> Page<ClaimView> {
        let members = self.members_in_use();
        let pages = members.iter();
        let pages = pages.map(|member| member.driver.claims(limit, cursor));
        merge_claims(pages.collect(), limit)
    }

    async fn claim_events(&self, id: &ClaimId, after: Option<u64>) -> EventsResult {
        let read = |member: Arc<Member>| async move { member.driver.claim_events(id, after).await };
        self.follow_claim(id, read).await
    }

    fn bind_stream(&self, id: &ClaimId, binding: Binding) -> Result<(), ClaimError> {
        let driver = &self.known_member(id).driver;
        driver.step(|manager, now| manager.bind_stream(now, id, binding))
    }

    fn extend_bound_lease(&self, id: &ClaimId) {
        let driver = &self.known_member(id).driver;
        driver.step(|manager, now| manager.extend_bound_lease(now, id));
    }

    fn report_loss(&self, id: &ClaimId) {
        let driver = &self.known_member(id).driver;
        driver.step(|manager, now| manager.report_loss(now, id));
    }

    fn unbind_stream(&self, id: &ClaimId, binding: Binding, closed_by_app: bool) {
        let driver = &self.known_member(id).driver;
        driver.step(|manager, now| manager.unbind_stream(now, id, binding, closed_by_app));
    }

    fn end_rest(&self) {
        for member in self.members_in_use() {
            member.driver.step(LockManager::end_rest);
        }
    }

    fn part_with_claim(&self, id: &ClaimId) -> Option<Arc<dyn ClusterScope>> {
        let member = self.has_fleet().then(|| self.member_with(id)).flatten()?;
        Some(member.driver.clone())
    }

    fn part_with_cluster(&self, name: &str) -> Option<Arc<dyn ClusterScope>> {
        let member = match self.has_fleet() {
            true => self.member(&name.into())?,
            false if name == FIRST_CLUSTER => self.home().clone(),
            false => return None,
        };
        Some(member.driver.clone())
    }

    fn knows_clusters(&self) -> bool {
        // A leader sends its fleet before the policies.
        self.has_fleet() || self.home().driver.policies.all().is_some()
    }

    fn outage_switch(&self) -> Option<OutageSwitch> {
        self.home().driver.outage_switch()
    }

    fn is_draining(&self) -> bool {
        self.home().driver.step(|manager, _| manager.is_draining())
    }

    fn drain(&self) -> DrainView {
        self.start_drain()
    }

    fn status(&self) -> StatusView {
        let members = self.members_in_use();
        let statuses = members.iter().map(|member| member.driver.status());
        StatusView {
            mode: self.mode_view(),
            ..merge_status(statuses.collect())
        }
    }

    fn record_refused_key(&self, lock: &LockName, info: ClaimInfo, token: u64) {
        if let Some(member) = self.member_for_slot(self.slot_of(lock)) {
            member.driver.record_refused_key(lock, info, token);
        }
    }

    fn memory_budget(&self) -> &MemoryBudget {
        &self.home().driver.memory
    }

    fn metrics(&self) -> &SidecarMetrics {
        &self.home().driver.telemetry.metrics
    }
}

impl FleetSidecar {
    /// Reads at the cluster that serves a lock, and follows the lock if it moves.
    async fn read_lock(
        &self,
        name: &LockName,
        query: &AnyQuery,
        consistency: Consistency,
    ) -> ReadAnswer {
        let wait = query.wait();
        let deadline = self.now() + wait;
        let mut is_repeated = false;
        let read = |member: Arc<Member>| {
            let has_moved = std::mem::replace(&mut is_repeated, true);
            async move {
                let read_within = |wait| member.driver.read_any(query.with_wait(wait), consistency);
                if has_moved && !wait.is_zero() {
                    // The next cluster would wait for a change, although the lock has become free before its move.
                    let read = read_within(Duration::ZERO).await?;
                    if query.is_news(&read.value) {
                        return Ok(read);
                    }
                }
                read_within(deadline.since(self.now())).await
            }
        };
        self.follow_for(wait + self.outage_timeout(), self.slot_of(name), read)
            .await
    }

    /// Claims at the cluster that serves the locks, and follows them if they move.
    async fn claim_in_fleet(
        &self,
        id: ClaimId,
        request: ClaimRequest,
        trace: TraceContext,
        started: Instant,
    ) -> ClaimResult {
        if self.is_draining() {
            return Err(Unavailable::Draining.into());
        }
        let deadline = started + request.wait.max(self.outage_timeout());
        let slot = self.slot_of(&request.locks[0].name);
        let mut earlier_users = match request.is_durable && !request.has_new_id {
            true => self.earlier_users_of_id(&id, slot).await,
            false => Vec::new(),
        };
        loop {
            let member = self.member_for_claim(&id, &request).await?;
            let Some(member) = earlier_users.pop().or(member) else {
                // The cluster is new, and its addresses are on their way.
                self.wait_for_move(slot, None, deadline).await?;
                continue;
            };
            let waited = self.now().since(started);
            let attempt = ClaimRequest {
                wait: remaining_wait(&request, waited),
                ..request.clone()
            };
            let driver = &member.driver;
            match driver.claim(id.clone(), attempt, trace.clone()).await {
                Err(ClaimError::Unavailable(Unavailable::Moved { slot: moved, .. })) => {
                    self.wait_for_move(slot, Some(&moved), deadline).await?;
                }
                result => return result,
            }
        }
    }

    /// Calls the cluster that has a claim. The claim may go to another one while it waits.
    async fn follow_claim<T, F>(
        &self,
        id: &ClaimId,
        call: impl Fn(Arc<Member>) -> F,
    ) -> Result<T, ClaimError>
    where
        F: Future<Output = Result<T, ClaimError>>,
    {
        // A new sidecar must learn of the fleet first: its own cluster may have only an earlier attempt with this id.
        if !self.knows_clusters() && self.member_with(id).is_none() {
            self.home().driver.policies().await.ok();
        }
        if !self.has_fleet() {
            match call(self.home().clone()).await {
                Err(ClaimError::NotFound(_)) if self.has_fleet() => {}
                result => return result,
            }
        }
        let mut deadline = None;
        loop {
            let mut deadline =
                || *deadline.get_or_insert_with(|| self.now() + self.outage_timeout());
            let error = match Box::pin(self.member_of_claim(id)).await {
                Err(error) => error,
                Ok(member) => match call(member.clone()).await {
                    Err(ClaimError::NotFound(_)) if self.has_left(id, &member) => continue,
                    Err(error) => error,
                    done => return done,
                },
            };
            let ClaimError::Unavailable(Unavailable::Moved { slot: moved, .. }) = &error else {
                return Err(error);
            };
            self.wait_for_move(moved.slot, Some(moved), deadline())
                .await?;
        }
    }
}

/// A request that waits at all still waits after its time is over, because the last cluster may grant it at once.
/// A wait that the app has not stated stays as it is, so that policies recognise it.
fn remaining_wait(request: &ClaimRequest, waited: Duration) -> Duration {
    let wait = request.wait;
    match wait.is_zero() || request.has_default_wait() {
        true => wait,
        false => wait.saturating_sub(waited).max(Duration::from_millis(1)),
    }
}
