//! JSON of contention: for which locks claims waited longest.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::freshness::{Freshness, FreshnessBody};
use super::waits::ClaimSummaryBody;
use sidelock_table::duration::millis;
use sidelock_table::views::contention::{ContendedLock, ContentionView, WaitSample};

/// The sidecars whose waits are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentionScope {
    /// The waits of one sidecar.
    Pod,
    /// The waits of all sidecars.
    Cluster,
}

impl ContentionScope {
    /// Reads the parameter `scope`. Clients of version 0.1 send `cell` for `cluster`.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "pod" => Some(Self::Pod),
            "cluster" | "cell" => Some(Self::Cluster),
            _ => None,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Pod => "pod",
            Self::Cluster => "cluster",
        }
    }
}

/// The most contended locks in a window of time.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Contention)]
pub struct ContentionBody<'a> {
    /// The length of the window, which ends now. Open enum: 1m, 10m, 1h.
    #[schema(example = "1m")]
    pub window: &'a str,
    /// The latest part of the window for which the figures are complete. It is shorter than the window after a change of the leader,
    /// or with the scope `pod` after a start of the sidecar, and 0 while no leader answers. Absent if the node is older than 0.7.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub covers_ms: Option<u64>,
    /// The sidecars whose waits are counted. Open enum: pod, cluster.
    #[schema(example = "pod")]
    pub scope: &'a str,
    /// The totals of all locks, including those that are not listed. If the caller may read only some locks, the totals of those
    /// among them that had contention.
    pub total: ContentionTotalsBody,
    /// The most contended locks, the longest total wait first, then by refused tries.
    pub items: Vec<ContendedLockBody<'a>>,
    #[serde(flatten)]
    pub freshness: FreshnessBody<'a>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ContentionTotals)]
pub struct ContentionTotalsBody {
    /// The total time that claims waited, including waits that are not over.
    pub wait_ms: u64,
    /// The number of waits, however they ended, including those that are not over.
    pub waits: u64,
    /// The number of claims that held a lock and ended.
    pub holds: u64,
    /// The number of claims that did not want to wait and found their lock in use, also those of Redis clients.
    #[schema(required = false)]
    #[serde(default)]
    pub refused_tries: u64,
    /// How often the cluster recalled a delegation.
    pub recalls: u64,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ContendedLock)]
pub struct ContendedLockBody<'a> {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 512, example = "orders/42")]
    pub lock: &'a str,
    /// The total time that claims waited for this lock, including waits that are not over.
    pub wait_ms: u64,
    /// The number of waits, however they ended, including those that are not over.
    pub waits: u64,
    /// The longest wait so far.
    pub wait_max_ms: u64,
    /// The number of claims that wait now. Those that wait for a delegated lock within its sidecar appear within 2 seconds.
    pub waiters: u64,
    /// The largest number of claims that waited at the same time.
    pub waiters_max: u64,
    /// The number of claims that held the lock and ended.
    pub holds: u64,
    /// The total time that the lock was held.
    pub hold_ms: u64,
    /// The total time that the cluster took to pass the lock to waiting session claims that are exclusive. 0 with the scope
    /// `pod`. If this exceeds `hold_ms`, a policy with `group_waiters` may help.
    #[schema(required = false)]
    #[serde(default)]
    pub handover_ms: u64,
    /// The number of claims that did not want to wait and found the lock in use, also those of Redis clients.
    #[schema(required = false)]
    #[serde(default)]
    pub refused_tries: u64,
    /// How often the cluster recalled the delegation of this lock.
    pub recalls: u64,
    /// How much of `wait_ms` may belong to other locks. Memory is bounded, so a lock can take over the counter of
    /// another one.
    pub overcount_ms: u64,
    /// Who has caused most of the waiting: a service, or else a program, an owner or a sidecar. Absent if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = "billing")]
    pub blocker: Option<&'a str>,
    /// The claims that wait within the sidecar to which the lock is delegated, by that sidecar's last report. The other fields
    /// include them. Only with the scope `cluster`.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub local_queue: Option<LocalQueueBody<'a>>,
    /// Some of the waits, newest first; at most 20.
    pub samples: Vec<WaitSampleBody<'a>>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LocalQueue)]
pub struct LocalQueueBody<'a> {
    /// The oldest claim that holds the lock; absent if there is none.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub holder: Option<ClaimSummaryBody<'a>>,
    /// How long that claim has held the lock.
    pub held_ms: u64,
    /// The number of claims that wait.
    pub waiters: u64,
    /// The total time that they have waited so far.
    pub wait_ms: u64,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = WaitSample)]
pub struct WaitSampleBody<'a> {
    /// The claim that waited.
    pub claim_id: &'a str,
    /// The owner of the claim.
    pub owner: &'a str,
    /// The sidecar of the claim: its host or pod name.
    pub identity: &'a str,
    /// How long the claim waited.
    pub waited_ms: u64,
    /// The claim to blame: the longest hold of the service that held the lock for most of the wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub behind: Option<&'a str>,
    /// How much of the wait the hold of `behind` took.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub behind_ms: Option<u64>,
    /// The W3C trace id of the request.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[schema(required = false)]
    pub trace_id: &'a str,
    /// How long ago the wait ended.
    pub ago_ms: u64,
}

impl<'a> ContentionBody<'a> {
    /// Converts the contention of a scope.
    pub fn new(freshness: Freshness, scope: ContentionScope, view: &'a ContentionView) -> Self {
        Self {
            window: view.window.as_str(),
            covers_ms: view.covers_ms,
            scope: scope.as_str(),
            total: ContentionTotalsBody {
                wait_ms: millis(view.totals.wait_time),
                waits: view.totals.waits,
                holds: view.totals.holds,
                recalls: view.totals.recalls,
                refused_tries: view.totals.refused_tries,
            },
            items: view.locks.iter().map(ContendedLockBody::from).collect(),
            freshness: freshness.into(),
        }
    }
}

impl<'a> From<&'a ContendedLock> for ContendedLockBody<'a> {
    fn from(lock: &'a ContendedLock) -> Self {
        Self {
            lock: lock.name.as_str(),
            wait_ms: millis(lock.wait_time),
            waits: lock.waits,
            wait_max_ms: millis(lock.longest_wait),
            waiters: lock.waiters,
            waiters_max: lock.peak_waiters,
            holds: lock.holds,
            hold_ms: millis(lock.hold_time),
            handover_ms: millis(lock.handover_time),
            recalls: lock.recalls,
            refused_tries: lock.refused_tries,
            overcount_ms: millis(lock.overcount),
            blocker: Some(&*lock.blocker).filter(|it| !it.is_empty()),
            local_queue: lock.local_queue.as_ref().map(|it| LocalQueueBody {
                holder: it.holder.as_ref().map(ClaimSummaryBody::from),
                held_ms: millis(it.held_for),
                waiters: it.waiters,
                wait_ms: millis(it.wait_time),
            }),
            samples: lock.samples.iter().map(WaitSampleBody::from).collect(),
        }
    }
}

impl<'a> From<&'a WaitSample> for WaitSampleBody<'a> {
    fn from(sample: &'a WaitSample) -> Self {
        Self {
            claim_id: &sample.claim_id,
            owner: &sample.owner,
            identity: &sample.identity,
            waited_ms: millis(sample.wait_time),
            behind: sample.blocked_by.as_deref(),
            behind_ms: Some(sample.blocked_for)
                .filter(|it| !it.is_zero())
                .map(millis),
            trace_id: &sample.trace_id,
            ago_ms: millis(sample.ended_ago),
        }
    }
}
