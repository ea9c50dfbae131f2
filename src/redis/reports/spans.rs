//! The span `lock.acquire` of a transaction that takes keys. The sidecar adds `lock.hold` below it.

use crate::keys::keyspace::Caller;
use sidelock_sidecar::lock_manager::calls::transactions::shown_key_id;
use sidelock_sidecar::service::{ClaimError, Sampling, TraceContext};
use sidelock_table::command::{Change, Transaction};
use sidelock_table::durable::key_view::KeysReply;
use sidelock_table::id::{ClaimId, OwnerId};
use sidelock_telemetry::names;
use sidelock_telemetry::spans::traces::SpanHandle;
use sidelock_views::problem::{Problem, ProblemCode};

/// Describes the first key that the transaction takes.
pub struct TakeSpan {
    span: SpanHandle,
    id: ClaimId,
    pub context: TraceContext,
}

impl TakeSpan {
    /// `None` if the command is not sampled, or takes no key.
    pub fn begin(caller: &Caller, transaction: &Transaction) -> Option<Self> {
        let parent = caller.span.as_ref()?;
        let take = transaction.takes().next()?;
        let (lock, owner) = (take.acquire.locks.first()?, &take.acquire.info.owner);
        let span = SpanHandle::remote_child("lock.acquire", Some(&parent.adopt_child()), None);
        span.set_attribute(names::LOCK_NAME, lock.name.to_string());
        span.set_attribute(names::LOCK_MODE, lock.mode.as_str());
        span.set_integer(names::LOCK_COUNT, transaction.takes().count());
        // The default owner is the secret id.
        if *owner != OwnerId::of(take.id()) {
            span.set_attribute(names::LOCK_OWNER, owner.to_string());
        }
        let context = TraceContext {
            trace_id: parent.trace_id(),
            traceparent: span.traceparent(),
            sampling: Sampling::Sampled,
        };
        Some(Self {
            span,
            id: take.id().clone(),
            context,
        })
    }

    pub fn finish(self, result: &Result<KeysReply, ClaimError>) {
        let keys = result.iter().flat_map(|reply| &reply.keys);
        let mut holders = keys.filter_map(|key| Some((key, key.holder.as_ref()?)));
        let outcome = match (
            holders.find(|(_, it)| it.id.as_ref() == Some(&self.id)),
            result,
        ) {
            (Some((key, holder)), _) => {
                self.span.set_attribute(
                    names::LOCK_CLAIM_ID,
                    shown_key_id(&self.id, key).to_string(),
                );
                self.span.set_integer(names::LOCK_TOKEN, holder.token.get());
                "granted"
            }
            (None, Ok(_)) => ProblemCode::LockHeld.as_str(),
            (None, Err(error)) => Problem::from(error.clone()).code().as_str(),
        };
        self.span.set_attribute(names::LOCK_OUTCOME, outcome);
    }
}

/// Whether the transaction only extends leases. Some libraries keep the time of expiry in the value, and replace that.
pub fn is_renewal(transaction: &Transaction) -> bool {
    transaction.changes.iter().all(renews)
}

pub fn renews_or_releases(transaction: &Transaction) -> bool {
    transaction
        .changes
        .iter()
        .all(|it| renews(it) || matches!(it, Change::Release { .. }))
}

fn renews(change: &Change) -> bool {
    match change {
        Change::Renew { .. } => true,
        Change::Replace { keeps_token, .. } => *keeps_token,
        Change::Take(_) | Change::Release { .. } => false,
    }
}
