//! Requests about durable claims that the leader has not answered, each with its purpose.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::ids::{CallerId, ClaimKey};
use crate::service::TraceContext;
use sidelock_platform::clock::Instant;
use sidelock_table::command::Transaction;
use sidelock_table::id::ClaimId;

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
    Lease(ClaimKey, LeaseStep),
    GiveBack(ClaimId),
    Access(ClaimId, Access),
    Transact(Box<Transaction>, TraceContext),
}

#[derive(Debug)]
pub struct Call {
    pub purpose: CallPurpose,
    /// Read before the request was sent, so a promise may count from here.
    pub started_at: Instant,
}

/// A call for an app has the app's caller id. All others have an id of their own.
#[derive(Debug, Default)]
pub struct Calls {
    by_caller: BTreeMap<CallerId, Call>,
    take_count: usize,
    watch_count: usize,
}

impl CallPurpose {
    /// Whether the call requests locks.
    pub fn is_take(&self) -> bool {
        match self {
            Self::Lease(_, step) => *step == LeaseStep::Take,
            Self::Transact(transaction, _) => transaction.takes().next().is_some(),
            Self::GiveBack(_) | Self::Access(..) => false,
        }
    }

    fn is_watch(&self) -> bool {
        matches!(self, Self::Lease(_, LeaseStep::Watch))
    }
}

impl Calls {
    pub fn insert(&mut self, caller: CallerId, call: Call) {
        self.take_count += usize::from(call.purpose.is_take());
        self.watch_count += usize::from(call.purpose.is_watch());
        self.by_caller.insert(caller, call);
    }

    pub fn remove(&mut self, caller: CallerId) -> Option<Call> {
        let call = self.by_caller.remove(&caller)?;
        self.take_count -= usize::from(call.purpose.is_take());
        self.watch_count -= usize::from(call.purpose.is_watch());
        Some(call)
    }

    pub fn purpose(&self, caller: CallerId) -> Option<&CallPurpose> {
        self.by_caller.get(&caller).map(|call| &call.purpose)
    }

    pub fn take_count(&self) -> usize {
        self.take_count
    }

    pub fn watch_count(&self) -> usize {
        self.watch_count
    }
}
