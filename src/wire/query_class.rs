//! The classes of queries. Sidecars and nodes limit each class by itself, so that no class crowds out another.

use crate::convert::durable::DurableRequest;
use crate::v1;
use crate::v1::durable_request::Request;
use crate::v1::key_change::Change;

/// The most urgent class comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueryClass {
    /// Renews or releases durable claims or Redis keys.
    Upkeep,
    /// Any other write, such as a new claim.
    Claim,
    /// Reads a durable claim or keys without waiting. A renewal or a release may depend on it.
    Lookup,
    /// Waits for the grant of a durable claim.
    GrantWait,
    /// Any other read or long poll.
    Read,
}

impl QueryClass {
    /// In the order of their urgency.
    pub const ALL: [Self; 5] = [
        Self::Upkeep,
        Self::Claim,
        Self::Lookup,
        Self::GrantWait,
        Self::Read,
    ];

    /// The class of a request that a sidecar is about to send.
    pub fn of_request(request: &DurableRequest) -> Self {
        match request {
            DurableRequest::Renew { .. } | DurableRequest::Release(_) => Self::Upkeep,
            DurableRequest::Take(_) | DurableRequest::Vote(_) => Self::Claim,
            DurableRequest::Get { wait_ms, .. } => Self::of_get(*wait_ms),
            DurableRequest::ListConsents => Self::Read,
            DurableRequest::Transact(it) => {
                Self::of_transaction(it.changes.len(), it.takes().next().is_some())
            }
        }
    }

    /// The class of a query that a node has received and not yet decoded.
    pub fn of_query(query: &v1::Query) -> Self {
        let request = match &query.query {
            Some(v1::query::Query::Durable(durable)) => &durable.request,
            Some(v1::query::Query::BreakLock(_)) => return Self::Claim,
            _ => return Self::Read,
        };
        match request {
            Some(Request::Renew(_) | Request::Release(_)) => Self::Upkeep,
            Some(Request::Take(_) | Request::LimitedTake(_) | Request::Vote(_)) => Self::Claim,
            Some(Request::Get(get)) => Self::of_get(get.wait_ms),
            Some(Request::ListConsents(_)) | None => Self::Read,
            Some(Request::Transact(it)) => {
                let is_take = |it: &v1::KeyChange| matches!(it.change, Some(Change::Take(_)));
                Self::of_transaction(it.changes.len(), it.changes.iter().any(is_take))
            }
        }
    }

    fn of_get(wait_ms: u32) -> Self {
        match wait_ms {
            0 => Self::Lookup,
            _ => Self::GrantWait,
        }
    }

    fn of_transaction(change_count: usize, has_take: bool) -> Self {
        match (change_count, has_take) {
            (0, _) => Self::Lookup,
            (_, true) => Self::Claim,
            (_, false) => Self::Upkeep,
        }
    }
}
