//! Requests of apps that name no claim of this sidecar: reads, transactions, votes and breaks.

use crate::cluster_client::frame::CallRequest;
use crate::durable::calls::{Call, CallPurpose};
use crate::lock_manager::responses::{CallAnswer, Completion, KeysResult, ReadAnswer};
use crate::lock_manager::state::LockManager;
use crate::service::{Consistency, TraceContext};
use sidelock_platform::clock::Instant;
use sidelock_queries::AnyQuery;
use sidelock_table::command::Transaction;

impl LockManager {
    /// Answers a query, or sends it with the next frame to a node that can. Names have the sidecar's prefix.
    pub fn read(
        &mut self,
        now: Instant,
        query: AnyQuery,
        consistency: Consistency,
    ) -> Completion<ReadAnswer> {
        self.step(now).start_read(query, consistency)
    }

    /// See [`crate::service::Sidecar::transact`].
    pub fn transact(
        &mut self,
        now: Instant,
        transaction: Transaction,
        trace: TraceContext,
    ) -> Completion<KeysResult> {
        // The step must see which of the ids are in use, also by tombstones.
        for take in transaction.takes() {
            self.find_claim(now, take.id());
        }
        self.step(now).start_transaction(transaction, trace).into()
    }

    /// Sends a call whose reply only its caller needs, such as a vote or a break.
    pub fn call(&mut self, now: Instant, request: CallRequest) -> Completion<CallAnswer> {
        let caller = self.responses.new_caller();
        let call = Call::new(now, request, CallPurpose::Caller);
        self.step(now).start_call(caller, call);
        self.responses.complete(caller)
    }
}
