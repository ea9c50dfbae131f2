//! A sidecar without a cluster, for tests of what the API does itself. It returns `no-quorum` for every claim. For the
//! claim id `echo`, the error text shows the parsed request.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_queries::locks::GetLock;
use sidelock_queries::{AnyOutput, AnyQuery};
use sidelock_sidecar::service::{
    Binding, BreakAnswer, ClaimAnswer, ClaimError, ClaimEvent, ClaimRequest, ClaimView,
    ClusterScope, Consistency, ContentionView, DrainView, LockView, ModeStatus, ModeView, Outage,
    Page, ReadResult, ReleaseAnswer, ReleaseMode, Sidecar, SidecarMode, StatusView, TimeWindow,
    TraceContext, Unavailable,
};
use sidelock_table::command::{PolicySet, Transaction};
use sidelock_table::durable::key_view::KeysReply;
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::id::{ClaimId, LockName, Revision};
use sidelock_table::reply::VoteReply;
use sidelock_table::views::contention::ContentionTotals;
use sidelock_telemetry::metrics::sidecar_metrics::SidecarMetrics;
use tokio::sync::watch;

#[derive(Default)]
pub struct Refuser(SidecarMetrics, MemoryBudget);

const NORMAL: ModeStatus = ModeStatus {
    mode: SidecarMode::Normal,
    reason: None,
};

const NO_QUORUM: Unavailable = Unavailable::Outage {
    cause: Outage::NoQuorum,
    retry_after: Duration::from_millis(1200),
};

#[async_trait]
impl ClusterScope for Refuser {
    async fn policies(&self) -> Result<Arc<PolicySet>, Unavailable> {
        Err(NO_QUORUM)
    }

    async fn read_any(
        &self,
        query: AnyQuery,
        _consistency: Consistency,
    ) -> Result<ReadResult<AnyOutput>, Unavailable> {
        let name = &query.get::<GetLock>().ok_or(NO_QUORUM)?.name;
        // The result shows the parsed name.
        Ok(ReadResult {
            value: AnyOutput::new::<GetLock>(LockView {
                name: name.clone(),
                holders: Vec::new(),
                holder_count: 0,
                queue: Vec::new(),
                waiter_count: 0,
                lock_delay_ms: None,
                revision: Revision(7),
            }),
            linearizable: false,
            age: Duration::from_millis(1500),
            missing_clusters: Vec::new(),
        })
    }

    async fn break_lock(
        &self,
        _name: &LockName,
        _reason: Arc<str>,
        _force: bool,
    ) -> Result<BreakAnswer, Unavailable> {
        Err(NO_QUORUM)
    }

    fn mode_view(&self) -> ModeView {
        ModeView {
            status: NORMAL,
            outage: None,
            unchanged_for: Duration::ZERO,
            last_quorum_ago: None,
            sessions: Vec::new(),
            clusters: Vec::new(),
        }
    }

    fn subscribe_mode(&self) -> watch::Receiver<ModeStatus> {
        watch::channel(NORMAL).1
    }

    fn contention(&self, window: TimeWindow, _most: usize) -> ContentionView {
        ContentionView {
            window,
            covers_ms: Some(0),
            totals: ContentionTotals::default(),
            locks: Vec::new(),
        }
    }
}

#[async_trait]
impl Sidecar for Refuser {
    async fn claim(
        &self,
        id: ClaimId,
        claim: ClaimRequest,
        _trace: TraceContext,
    ) -> Result<ClaimAnswer, ClaimError> {
        match id.as_str() {
            "echo" => Err(ClaimError::Invalid(format!("{claim:?}"))),
            "wait" => {
                tokio::time::sleep(claim.wait).await;
                Err(NO_QUORUM.into())
            }
            _ => Err(NO_QUORUM.into()),
        }
    }

    async fn consents(
        &self,
        _consistency: Consistency,
    ) -> Result<ReadResult<Vec<PendingConsent>>, Unavailable> {
        Err(NO_QUORUM)
    }

    async fn vote(
        &self,
        _id: &ClaimId,
        _approves: bool,
        _reason: Arc<str>,
    ) -> Result<VoteReply, ClaimError> {
        Err(NO_QUORUM.into())
    }

    async fn claim_view(
        &self,
        id: &ClaimId,
        _after: Option<u64>,
        _wait: Duration,
    ) -> Result<ClaimView, ClaimError> {
        assert_ne!(id.as_str(), "panic", "a deliberate panic");
        Err(ClaimError::NotFound(id.clone()))
    }

    async fn renew(
        &self,
        _id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Result<ClaimView, ClaimError> {
        Err(ClaimError::Invalid(format!("{ttl:?} {value:?}")))
    }

    async fn transact(
        &self,
        _transaction: Transaction,
        _trace: TraceContext,
    ) -> Result<KeysReply, ClaimError> {
        Err(NO_QUORUM.into())
    }

    async fn release(
        &self,
        _id: &ClaimId,
        _mode: ReleaseMode,
    ) -> Result<ReleaseAnswer, ClaimError> {
        Ok(ReleaseAnswer::Accepted)
    }

    fn claims(&self, _limit: usize, _cursor: Option<&str>) -> Page<ClaimView> {
        Page {
            items: Vec::new(),
            next_cursor: None,
        }
    }

    async fn claim_events(
        &self,
        id: &ClaimId,
        _after: Option<u64>,
    ) -> Result<Vec<ClaimEvent>, ClaimError> {
        Err(ClaimError::NotFound(id.clone()))
    }

    fn bind_stream(&self, id: &ClaimId, _binding: Binding) -> Result<(), ClaimError> {
        Err(ClaimError::NotFound(id.clone()))
    }

    fn extend_bound_lease(&self, _id: &ClaimId) {}

    fn unbind_stream(&self, _id: &ClaimId, _binding: Binding, _closed_by_app: bool) {}

    fn is_draining(&self) -> bool {
        false
    }

    fn drain(&self) -> DrainView {
        DrainView {
            live_claims: 0,
            time_left: Duration::ZERO,
        }
    }

    fn memory_budget(&self) -> &MemoryBudget {
        &self.1
    }

    fn metrics(&self) -> &SidecarMetrics {
        &self.0
    }

    fn status(&self) -> StatusView {
        StatusView {
            name_prefix: String::new(),
            shared_prefixes: Vec::new(),
            delegations: 0,
            operations_sent: 0,
            mode: self.mode_view(),
            granted: 0,
            queued: 0,
            standbys: 0,
            operations_in_flight: 0,
            frames_sent: 0,
            granted_locally: 0,
            cores: Vec::new(),
            uptime: Duration::ZERO,
        }
    }
}
