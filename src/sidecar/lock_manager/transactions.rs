//! Transactions of Redis clients. Each key that one of them sets is a claim whose lease the cluster keeps.
//!
//! A key whose reply reaches no client is not given back. Its client may have found its own value through another sidecar.

use std::time::Duration;

use super::cluster_calls::CallResult;
use super::responses::{CallerResponse, Completion, KeysResult};
use super::state::LockManager;
use crate::claims::claim::Claim;
use crate::claims::reports::reported_end;
use crate::durable::calls::CallPurpose;
use crate::ids::{CallerId, ClaimKey};
use crate::service::{ClaimError, ClaimRequest, TraceContext};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock_table::command::{Change, Take, Transaction};
use sidelock_table::durable::key_view::{KeyHolder, KeyView, KeysReply};
use sidelock_table::durable::shown_id::shown_id;
use sidelock_table::id::{ClaimId, LockName, OwnerId, Revision};
use sidelock_table::reply::DurableReply;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::queries::NamePrefix;

/// About what the claim of a key takes of the memory budget. It has no value and no metadata.
const KEY_CLAIM_BYTES: usize = 2_560;

impl LockManager {
    /// See [`crate::service::Sidecar::transact`].
    pub fn transact(
        &mut self,
        now: Instant,
        mut transaction: Transaction,
        trace: TraceContext,
    ) -> Completion<KeysResult> {
        let checked = self
            .admit_takes(now, &transaction)
            .and_then(|()| add_prefix(&self.name_prefix, &mut transaction));
        if let Err(error) = checked {
            return Completion::Ready(Err(error));
        }
        let (caller, transaction) = (self.responses.new_caller(), Box::new(transaction));
        let request = DurableRequest::Transact(transaction.clone());
        self.call_cluster(
            now,
            caller,
            request,
            CallPurpose::Transact(transaction, trace),
        );
        Completion::Pending(caller)
    }

    pub(super) fn handle_transaction_reply(
        &mut self,
        now: Instant,
        caller: CallerId,
        transaction: &Transaction,
        trace: &TraceContext,
        result: CallResult,
    ) {
        let result = match result {
            Ok(DurableReply::Keys(mut reply)) => {
                for key in &mut reply.keys {
                    key.lock = self.name_prefix.strip(&key.lock);
                }
                if reply.is_applied {
                    self.apply_changes(now, transaction, trace, &reply);
                }
                Ok(reply)
            }
            Ok(DurableReply::Refused(refusal)) => Err(self.refusal_error(refusal)),
            // An earlier copy of the request may have arrived before the session ended.
            Ok(_no_session) => Err(self.session_lost_error().with_unknown_outcome(None).into()),
            Err(error) => Err(error.into()),
        };
        self.responses.respond(caller, CallerResponse::Keys(result));
    }

    fn admit_takes(&mut self, now: Instant, transaction: &Transaction) -> Result<(), ClaimError> {
        for (index, take) in transaction.takes().enumerate() {
            if self.find_claim(now, take.id()).is_some() {
                return Err(ClaimError::Conflict(take.id().clone()));
            }
            self.check_admission(now, (index + 1) * KEY_CLAIM_BYTES)?;
            if !self.session.has_capacity() {
                return Err(self.overloaded_error().into());
            }
        }
        Ok(())
    }

    fn apply_changes(
        &mut self,
        now: Instant,
        transaction: &Transaction,
        trace: &TraceContext,
        reply: &KeysReply,
    ) {
        for (id, _) in transaction.leases() {
            let mut holders = reply
                .keys
                .iter()
                .filter_map(|key| Some((key, key.holder.as_ref()?)));
            let held = holders.find(|(_, holder)| holder.id.as_ref() == Some(&id));
            let known = self.claims.key_of(&id);
            match (known.filter(|key| self.live_lease(*key).is_some()), held) {
                (Some(key), None) => {
                    self.end_claim(now, key, reported_end(EndCause::Released, None))
                }
                (Some(key), Some((_, holder))) => {
                    self.claims
                        .set_key_lease(now, key, lease_of(holder), holder.token)
                }
                // A client that renews a key here depends on this sidecar, even if it took the key elsewhere.
                (None, Some((view, holder))) if known.is_none() => {
                    let take = transaction.takes().find(|take| *take.id() == id);
                    // Such a key works without a claim here. Only a drain does not wait for it.
                    if take.is_none() && !self.has_memory_for(KEY_CLAIM_BYTES) {
                        continue;
                    }
                    let trace = take.map(|_| trace.clone()).unwrap_or_default();
                    let key = self.insert_key_claim(now, id, take, trace, view, holder);
                    self.grant_claim(now, key, vec![holder.token]);
                    self.watch_lease_later(now, key);
                }
                (None, _) => {}
            }
        }
    }

    fn insert_key_claim(
        &mut self,
        now: Instant,
        id: ClaimId,
        take: Option<&Take>,
        trace: TraceContext,
        view: &KeyView,
        holder: &KeyHolder,
    ) -> ClaimKey {
        let info = take.map_or_else(|| ClaimInfo::new(id.clone()), |it| it.acquire.info.clone());
        let is_owner_named = info.owner != OwnerId::of(&id);
        let request = ClaimRequest {
            locks: vec![LockRequest {
                name: view.lock.clone(),
                mode: Mode::Exclusive,
            }],
            ttl: lease_of(holder),
            is_durable: true,
            ..ClaimRequest::from_claim_info(info, is_owner_named)
        };
        let shown = shown_key_id(&id, view);
        let key = self.claims.insert(Claim::new(id, request, trace, now));
        self.claims.set_shown_id(key, &shown);
        self.claims.change_lease(key, |lease| {
            lease.attempt = take.map(|take| take.attempt);
            (lease.is_key, lease.is_taken) = (true, true);
        });
        key
    }
}

/// The shown id of a key that was just taken, which the reply lacks: a request has the revision before its grant. For a key
/// that was taken earlier, the first watch corrects the number.
pub fn shown_key_id(id: &ClaimId, key: &KeyView) -> ClaimId {
    shown_id(id, Revision(key.version.0.saturating_sub(1)))
}

fn lease_of(holder: &KeyHolder) -> Duration {
    Duration::from_millis(holder.left_ms.into())
}

fn add_prefix(name_prefix: &NamePrefix, transaction: &mut Transaction) -> Result<(), ClaimError> {
    let add = |name: &mut LockName| {
        *name = name_prefix.add(name).map_err(ClaimError::Invalid)?;
        Ok::<_, ClaimError>(())
    };
    for compare in &mut transaction.compares {
        add(&mut compare.lock)?;
    }
    for change in &mut transaction.changes {
        if let Change::Take(take) = change {
            for lock in &mut take.acquire.locks {
                add(&mut lock.name)?;
            }
        }
    }
    Ok(())
}
