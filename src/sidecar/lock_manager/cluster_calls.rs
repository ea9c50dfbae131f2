//! Sends requests about durable claims to the leader, and passes each reply to the part that waits for it.
//!
//! These requests have no number in the session, because any sidecar may send them. They travel as queries, but do not
//! count against the limit of reads.

use std::time::Duration;

use super::state::LockManager;
use crate::cluster_client::frame::{ReadReply, ReadRequest};
use crate::durable::calls::{Call, CallPurpose, LeaseStep};
use crate::ids::CallerId;
use crate::service::{Consistency, ReadResult, Unavailable};
use crate::telemetry_event::TelemetryEvent;
use sidelock_platform::clock::Instant;
use sidelock_table::id::{ClaimId, Revision};
use sidelock_table::reply::DurableReply;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::query_class::QueryClass;

/// The pause before a request is repeated that the cluster has not answered.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait of one long poll. The next one continues.
pub(super) const LONG_POLL: Duration = Duration::from_secs(30);

pub(super) type CallResult = Result<DurableReply, Unavailable>;

impl LockManager {
    /// Starts a call. If it cannot start, its failure is handled at once.
    pub(super) fn call_cluster(
        &mut self,
        now: Instant,
        caller: CallerId,
        request: DurableRequest,
        purpose: CallPurpose,
    ) {
        let class = match (QueryClass::of_request(&request), &purpose) {
            (class, CallPurpose::Lease(_, LeaseStep::AwaitGrant)) => class,
            // No grant depends on other long polls.
            (QueryClass::GrantWait, _) => QueryClass::Read,
            (class, _) => class,
        };
        let call = Call {
            purpose,
            started_at: now,
        };
        let request = (ReadRequest::Durable(request), class);
        match self.start_query(now, caller, request, Consistency::Linearizable) {
            Ok(()) => {
                self.calls.insert(caller, call);
                self.session.set_durable_requests(self.calls.take_count());
            }
            Err(error) => self.finish_call(now, caller, call, Err(error)),
        }
    }

    /// Forgets a call. Its request is not sent any more, and its reply is ignored.
    pub(super) fn remove_call(&mut self, caller: CallerId) -> Option<Call> {
        self.reads.cancel(caller);
        let call = self.calls.remove(caller)?;
        self.session.set_durable_requests(self.calls.take_count());
        Some(call)
    }

    /// The app that waited for a read or a call has left.
    pub(super) fn abandon_call(&mut self, now: Instant, caller: CallerId) {
        let was_sent = self.reads.was_sent(caller);
        let purpose = self.remove_call(caller).map(|call| call.purpose);
        if let Some(CallPurpose::Transact(transaction, _)) = purpose {
            self.settle_takes(now, &transaction, was_sent);
        }
    }

    pub(super) fn finish_call(
        &mut self,
        now: Instant,
        caller: CallerId,
        call: Call,
        answer: Result<ReadResult<ReadReply>, Unavailable>,
    ) {
        let result = answer.and_then(|read| match read.value {
            ReadReply::Durable(reply) => Ok(*reply),
            _another => Err(Unavailable::WRONG_REPLY),
        });
        let sent = call.started_at;
        if result.is_ok() && call.purpose.is_take() {
            self.session.record_durable_reply(now, sent);
            self.telemetry
                .record(|| TelemetryEvent::ClusterReplied(now.since(sent)));
        }
        match call.purpose {
            CallPurpose::Lease(key, step) => self.handle_lease_reply(now, key, step, sent, result),
            CallPurpose::GiveBack(id) => self.handle_give_back_reply(now, id, &result),
            CallPurpose::Access(id, access) => {
                if let Ok(reply) = &result {
                    self.learn_from_reply(now, &id, sent, reply);
                }
                self.handle_access_reply(now, caller, &id, access, result);
            }
            CallPurpose::Transact(transaction, trace) => {
                self.handle_transaction_reply(now, caller, &transaction, &trace, result);
            }
        }
    }

    /// Sends the give-backs that are due.
    pub(super) fn send_give_backs(&mut self, now: Instant) {
        while let Some(release) = self.give_backs.pop_due(now) {
            let purpose = CallPurpose::GiveBack(release.id.clone());
            let caller = self.responses.new_caller();
            self.call_cluster(now, caller, DurableRequest::Release(release), purpose);
        }
    }

    fn handle_give_back_reply(&mut self, now: Instant, id: ClaimId, result: &CallResult) {
        if result
            .as_ref()
            .is_err_and(|error| *error != Unavailable::Forbidden)
        {
            return self.give_backs.send_at(now + RETRY_INTERVAL, id);
        }
        self.give_backs.finish(&id);
        // A new request with the id may have waited for this.
        if let Some(key) = self.claims.key_of(&id) {
            self.continue_lease(now, key);
        }
    }
}

/// Reads a claim. With `after`, the leader waits for a greater revision.
pub(super) fn get_request(id: &ClaimId, after: Option<u64>, wait: Duration) -> DurableRequest {
    DurableRequest::Get {
        id: id.clone(),
        after_revision: Revision(after.unwrap_or(0)),
        wait_ms: after.map_or(0, |_| whole_ms(wait.min(LONG_POLL))),
    }
}

/// Renews a claim for as long as before.
pub(super) fn plain_renewal(id: &ClaimId) -> DurableRequest {
    DurableRequest::Renew {
        id: id.clone(),
        ttl_ms: 0,
        value: None,
    }
}

pub(super) fn whole_ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
