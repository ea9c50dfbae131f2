//! The traits through which the HTTP API and the Redis port call the sidecar.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

use super::claim_request::{Binding, ClaimRequest, TraceContext};
use super::claim_view::{ClaimAnswer, ClaimEvent, ClaimView, ReleaseAnswer};
use super::errors::{ClaimError, Unavailable};
use super::read_result::ReadResult;
use super::status::{DrainView, ModeStatus, ModeView, SidecarMode, StatusView};
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_queries::{AnyOutput, AnyQuery, ListedQuery, Page};
use sidelock_table::claim::ClaimInfo;
use sidelock_table::command::{PolicySet, Transaction};
use sidelock_table::durable::key_view::KeysReply;
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_table::reply::VoteReply;
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_table::views::locks::{BreakAnswer, Consistency};
use sidelock_telemetry::metrics::sidecar_metrics::SidecarMetrics;

/// The locks and the mode of one cluster, or of all clusters that a sidecar uses.
#[async_trait]
pub trait ClusterScope: Send + Sync + 'static {
    /// The policies of the cluster. Waits for the first connection to a leader, who sends them.
    async fn policies(&self) -> Result<Arc<PolicySet>, Unavailable>;

    /// Answers a query, with the app's lock names. [`TypedRead::read`] keeps the type of the output.
    async fn read_any(
        &self,
        query: AnyQuery,
        consistency: Consistency,
    ) -> Result<ReadResult<AnyOutput>, Unavailable>;

    /// Breaks a lock for an operator.
    async fn break_lock(
        &self,
        name: &LockName,
        reason: Arc<str>,
        force: bool,
    ) -> Result<BreakAnswer, Unavailable>;

    /// The mode.
    fn mode_view(&self) -> ModeView;

    /// The mode alone. Each response has it in a header, so this must be cheap.
    fn current_mode(&self) -> SidecarMode {
        self.mode_view().status.mode
    }

    /// Reports the mode and its reason after every change.
    fn subscribe_mode(&self) -> watch::Receiver<ModeStatus>;

    /// The locks for which claims of this sidecar have waited most.
    fn contention(&self, window: TimeWindow, limit: usize) -> ContentionView;

    /// The name that the cluster uses for an app's lock. `None` if it would be too long.
    fn full_name(&self, name: &LockName) -> Option<LockName> {
        Some(name.clone())
    }
}

/// What a release waits for, and whether the minimum hold applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseMode {
    /// Waits until the cluster has applied the release.
    Sync,
    /// Does not wait for the cluster unless the claim is durable. Later requests of this sidecar take effect after the release.
    Async,
    /// The grant has not reached the app, so its minimum hold does not apply.
    Unused,
}

/// Begins (`true`) or ends a simulated loss of the quorum.
pub type OutageSwitch = Box<dyn Fn(bool) + Send + Sync>;

/// The sidecar. Each call returns after its wait plus the time for which requests are held without a quorum.
#[async_trait]
pub trait Sidecar: ClusterScope {
    /// Requests a claim. Times in the view count from the grant. An app that counts them from when it sent the request
    /// stops too early, never too late. If the future is dropped while it waits, the claim is cancelled, unless it has
    /// `queue` or other callers.
    async fn claim(
        &self,
        id: ClaimId,
        request: ClaimRequest,
        trace: TraceContext,
    ) -> Result<ClaimAnswer, ClaimError>;

    /// The hash slot to name in the id of a new claim, so that every sidecar finds it. `None` if all locks are in one cluster.
    fn slot_for_id(&self, _request: &ClaimRequest) -> Option<HashSlot> {
        None
    }

    /// The claims that await the consent of this sidecar's identity, without their ids.
    async fn consents(
        &self,
        consistency: Consistency,
    ) -> Result<ReadResult<Vec<PendingConsent>>, Unavailable>;

    /// Agrees to a claim that awaits consent, or denies it. `id` is the shown id.
    async fn vote(
        &self,
        id: &ClaimId,
        approves: bool,
        reason: Arc<str>,
    ) -> Result<VoteReply, ClaimError>;

    /// Reads a claim. Waits up to `wait` for a revision greater than `after`.
    async fn claim_view(
        &self,
        id: &ClaimId,
        after: Option<u64>,
        wait: Duration,
    ) -> Result<ClaimView, ClaimError>;

    /// Renews the app's lease, and publishes a value if there is one. Only the value needs the cluster.
    async fn renew(
        &self,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Result<ClaimView, ClaimError>;

    /// Reads and changes keys; see [`Transaction`]. The node sets the session. The keys that it takes get their spans in `trace`.
    ///
    /// # Errors
    /// The cluster refuses a change, or does not answer.
    async fn transact(
        &self,
        transaction: Transaction,
        trace: TraceContext,
    ) -> Result<KeysReply, ClaimError>;

    /// Releases or cancels.
    async fn release(&self, id: &ClaimId, mode: ReleaseMode) -> Result<ReleaseAnswer, ClaimError>;

    /// The live claims of this sidecar, by id. Durable claims have their shown id, because the whole one is a secret.
    fn claims(&self, limit: usize, cursor: Option<&str>) -> Page<ClaimView>;

    /// The events of a claim after `after`, oldest first. Waits until there is one. If `after` is `None`, returns the
    /// present state at once. An empty result means that the claim has ended and no events are left.
    async fn claim_events(
        &self,
        id: &ClaimId,
        after: Option<u64>,
    ) -> Result<Vec<ClaimEvent>, ClaimError>;

    /// Binds the claim to an open stream. Durable claims count as not found.
    fn bind_stream(&self, id: &ClaimId, binding: Binding) -> Result<(), ClaimError>;

    /// Starts the lease of a bound claim anew. Unlike a renewal, this makes no event and no state record.
    fn extend_bound_lease(&self, id: &ClaimId);

    /// The app has stopped its work, because it could no longer rely on the claim. The end of the claim then counts as a loss.
    fn report_loss(&self, _id: &ClaimId) {}

    /// A bound stream has ended. If the app has closed it, the claim ends. If the connection broke, the claim keeps its
    /// whole lease from now on.
    fn unbind_stream(&self, id: &ClaimId, binding: Binding, closed_by_app: bool);

    /// Renews the sessions that rest, so that the mode will show whether the cluster still answers.
    fn end_rest(&self) {}

    /// The part of the sidecar that serves a claim, if there are several clusters. Its mode is the one that counts for the claim.
    fn part_with_claim(&self, _id: &ClaimId) -> Option<Arc<dyn ClusterScope>> {
        None
    }

    /// The part of the sidecar that uses one cluster of a fleet. `None` if the fleet has no cluster of this name.
    fn part_with_cluster(&self, _name: &str) -> Option<Arc<dyn ClusterScope>> {
        None
    }

    /// Whether a node has reported which clusters there are.
    fn knows_clusters(&self) -> bool {
        true
    }

    /// Only the sidecar of `sidelock dev` has one.
    fn outage_switch(&self) -> Option<OutageSwitch> {
        None
    }

    /// Whether the sidecar accepts no new claims because it stops.
    fn is_draining(&self) -> bool;

    /// Accepts no new claims from now on, refuses those that wait, and stops when no claim holds or the drain timeout
    /// has passed. Further calls return the progress.
    fn drain(&self) -> DrainView;

    /// The mode, counts and connections, for operators.
    fn status(&self) -> StatusView;

    /// Counts as contention that a Redis client could not take a key. `token` is that of the holder, or 0.
    fn record_refused_key(&self, _lock: &LockName, _info: ClaimInfo, _token: u64) {}

    /// Everything that apps can make the sidecar keep counts against this budget.
    fn memory_budget(&self) -> &MemoryBudget;

    /// The metrics.
    fn metrics(&self) -> &SidecarMetrics;
}

/// Apart from [`ClusterScope`], because a trait object has no generic methods.
pub trait TypedRead: ClusterScope {
    fn read<Q: ListedQuery>(
        &self,
        query: Q,
        consistency: Consistency,
    ) -> impl Future<Output = Result<ReadResult<Q::Output>, Unavailable>> + Send {
        let read = self.read_any(query.erase(), consistency);
        async { Ok(read.await?.map(AnyOutput::take::<Q>)) }
    }
}

impl<S: ClusterScope + ?Sized> TypedRead for S {}
