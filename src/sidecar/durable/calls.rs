//! A request for the leader, and what its reply is for.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster_client::frame::CallRequest;
use crate::ids::ClaimKey;
use crate::service::{TraceContext, Unavailable};
use crate::session::quorum::for_third_fsync;
use sidelock_platform::clock::Instant;
use sidelock_table::command::Transaction;
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{ClaimId, Revision};
use sidelock_table::reply::DurableReply;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::query_class::QueryClass;

/// The longest wait of one long poll. The next one continues.
pub const LONG_POLL: Duration = Duration::from_secs(30);

pub type CallResult = Result<DurableReply, Unavailable>;

/// What the lock manager asks the cluster about one of its claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStep {
    Take,
    /// Whether the id of a deferred claim is in use.
    Lookup,
    /// A long poll for a claim that waits.
    AwaitGrant,
    /// The renewal that confirms a grant.
    Confirm,
    /// A long poll for a claim that holds. Other sidecars can renew and release it.
    Watch,
}

/// What an app wants of a claim that it names by its id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Access {
    /// A repeated claim request.
    Repeat,
    Read {
        after: Option<u64>,
    },
    Events {
        after: Option<u64>,
    },
    Renew {
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    },
    /// With the claim that this sidecar had under the id.
    Release(Option<ClaimKey>),
}

#[derive(Debug)]
pub enum CallPurpose {
    /// Only the caller needs the reply.
    Caller,
    Lease(ClaimKey, LeaseStep),
    GiveBack(ClaimId),
    Access(ClaimId, Access),
    Transact(Box<Transaction>, TraceContext),
}

#[derive(Debug)]
pub struct Call {
    pub message: CallRequest,
    pub purpose: CallPurpose,
    /// Read before the request was sent, so a promise may count from here.
    pub started_at: Instant,
    /// Whether a holder reads its claim after a slow renewal. Its deadline could pass while the read waits for a commit.
    pub completes_renewal: bool,
}

impl Call {
    pub fn new(now: Instant, message: CallRequest, purpose: CallPurpose) -> Self {
        Self {
            message,
            purpose,
            started_at: now,
            completes_renewal: false,
        }
    }

    pub fn class(&self) -> QueryClass {
        match (self.message.class(), &self.purpose) {
            (class, CallPurpose::Lease(_, LeaseStep::AwaitGrant) | CallPurpose::Caller) => class,
            // No grant depends on other long polls.
            (QueryClass::GrantWait, _) => QueryClass::Read,
            (class, _) => class,
        }
    }

    /// Whether the call requests locks.
    pub fn is_take(&self) -> bool {
        match &self.purpose {
            CallPurpose::Lease(_, step) => *step == LeaseStep::Take,
            CallPurpose::Transact(transaction, _) => transaction.takes().next().is_some(),
            CallPurpose::Caller | CallPurpose::GiveBack(_) | CallPurpose::Access(..) => false,
        }
    }

    /// How long the call waits for a cluster that has not reported itself as slow.
    pub fn timeout(&self, no_quorum_after: Duration) -> Duration {
        match self.purpose {
            CallPurpose::Access(_, Access::Renew { .. }) => renewal_timeout(no_quorum_after),
            _ => self.message.wait() + no_quorum_after,
        }
    }

    pub fn is_watch(&self) -> bool {
        matches!(self.purpose, CallPurpose::Lease(_, LeaseStep::Watch))
    }
}

/// An app's renewal waits longer than other calls, because a second attempt would come too late. The loss of the quorum ends it
/// earlier.
pub fn renewal_timeout(no_quorum_after: Duration) -> Duration {
    no_quorum_after + for_third_fsync(no_quorum_after)
}

/// Reads a claim. With `after`, the leader waits for a greater revision.
pub fn get_request(id: &ClaimId, after: Option<u64>, wait: Duration) -> DurableRequest {
    DurableRequest::Get {
        id: id.clone(),
        after_revision: Revision(after.unwrap_or(0)),
        wait_ms: after.map_or(0, |_| millis_u32(wait.min(LONG_POLL))),
    }
}
