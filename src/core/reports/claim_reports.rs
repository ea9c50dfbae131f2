//! Counts and logs the claims of one sidecar that the access rules deny, and those that a rule with `own_namespace` would deny
//! if it replaced the rule that is open to all.

use std::sync::Arc;
use std::time::Duration;

use super::leader_telemetry::LeaderTelemetry;
use crate::auth::access::Rights;
use crate::auth::rules::Right;
use sidelock_platform::clock::Instant;
use sidelock_table::command::{OpenSession, Operation};
use sidelock_table::id::LOCK_NAME_BYTES_MAX;
use sidelock_telemetry::metrics::core_metrics::CountedEvent;
use sidelock_wire::v1;
use sidelock_wire::v1::durable_request::Request;
use sidelock_wire::v1::key_change::Change;

/// The pause between two equal log lines about one sidecar. Without it, the busiest sidecar would use up the log's rate limit,
/// and hide the others.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The reports about one sidecar's stream.
pub(crate) struct ClaimReports {
    telemetry: LeaderTelemetry,
    /// Name and verified identity of the sidecar.
    sidecar: Arc<str>,
    denial_logged_at: Option<Instant>,
    outside_logged_at: Option<Instant>,
}

impl ClaimReports {
    pub(crate) fn new(telemetry: LeaderTelemetry) -> Self {
        Self {
            telemetry,
            sidecar: Arc::from(""),
            denial_logged_at: None,
            outside_logged_at: None,
        }
    }

    /// A name prefix shows what a sidecar will claim, even if it claims only once a month.
    pub(crate) fn report_session(&mut self, rights: &Rights, open: &OpenSession) {
        self.sidecar = Arc::clone(&open.identity);
        let (sidecar, name_prefix) = (&*self.sidecar, shortened(&open.name_prefix));
        if !name_prefix.is_empty() && rights.needs_open_rule(name_prefix) {
            tracing::info!(sidecar, name_prefix, "name prefix outside own namespace");
        }
    }

    /// Call it after the check of rights. The leader counts a denied operation when the table refuses it.
    pub(crate) fn report_operation(&mut self, rights: &Rights, operation: &Operation) {
        match operation {
            Operation::Denied(lock) => self.log_denial(rights, lock.as_str()),
            Operation::Acquire(acquire)
            | Operation::AcquireReserved { acquire, .. }
            | Operation::Delegate { acquire, .. } => {
                let names = acquire.locks.iter().map(|lock| lock.name.as_str());
                self.report_allowed(rights, names);
            }
            _takes_no_lock => {}
        }
    }

    /// A denied call never reaches the table, so it is counted here.
    pub(crate) fn report_call(&mut self, rights: &Rights, message: &v1::Query) {
        let Some(v1::query::Query::Durable(call)) = &message.query else {
            return;
        };
        let is_denied = |name: &&str| !rights.allows(Right::Claim, name);
        match claimed_names(call).find(is_denied) {
            Some(lock) => {
                self.telemetry.metrics().record_refusal("forbidden");
                self.log_denial(rights, lock);
            }
            None => self.report_allowed(rights, claimed_names(call)),
        }
    }

    fn report_allowed<'a>(&mut self, rights: &Rights, mut names: impl Iterator<Item = &'a str>) {
        let Some(lock) = names.find(|name| rights.needs_open_rule(name)) else {
            return;
        };
        self.telemetry
            .metrics()
            .count_event(CountedEvent::ClaimOutsideNamespace);
        if start_interval(&mut self.outside_logged_at, self.telemetry.now()) {
            let (sidecar, lock) = (&*self.sidecar, shortened(lock));
            tracing::info!(sidecar, lock, "claim outside own namespace");
        }
    }

    /// The stream logs a lapsed credential itself, and no rule would help then.
    fn log_denial(&mut self, rights: &Rights, lock: &str) {
        if !rights.is_lapsed() && start_interval(&mut self.denial_logged_at, self.telemetry.now()) {
            let (sidecar, lock) = (&*self.sidecar, shortened(lock));
            tracing::warn!(sidecar, lock, "no access rule allows the claim");
        }
    }
}

/// Returns false if the last interval has not ended.
fn start_interval(started_at: &mut Option<Instant>, now: Instant) -> bool {
    let has_ended = started_at.is_none_or(|start| now.since(start) >= LOG_INTERVAL);
    if has_ended {
        *started_at = Some(now);
    }
    has_ended
}

/// Nothing has checked the length of these names yet.
fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(LOCK_NAME_BYTES_MAX)]
}

/// The locks that a call takes. Redis clients read a key before they take it, so a transaction counts with all its keys.
fn claimed_names(call: &v1::DurableRequest) -> impl Iterator<Item = &str> {
    let (take, keys) = match &call.request {
        Some(Request::Take(take) | Request::LimitedTake(take)) => (Some(take), &[][..]),
        Some(Request::Transact(it)) if may_take(it) => (None, &it.compares[..]),
        _takes_no_lock => (None, &[][..]),
    };
    let locks = take.into_iter().flat_map(|take| &take.acquire);
    let locks = locks.flat_map(|acquire| &acquire.locks);
    let keys = keys.iter().map(|key| key.lock.as_str());
    locks.map(|lock| lock.name.as_str()).chain(keys)
}

/// False if the transaction only renews or releases keys.
fn may_take(transaction: &v1::KeyTransaction) -> bool {
    let is_take = |it: &v1::KeyChange| matches!(it.change, Some(Change::Take(_)));
    transaction.changes.is_empty() || transaction.changes.iter().any(is_take)
}
