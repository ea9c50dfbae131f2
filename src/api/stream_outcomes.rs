//! Moves the response to a claim request onto the client's stream, so that a waiting call needs no connection. The request
//! itself runs as if it blocked. The rules are in `docs/internals/client-protocol.md`.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::http::{Method, StatusCode};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::client_streams::StreamClient;
use crate::context::AppState;
use crate::metrics::count_request;
use crate::middleware::{DeferredStatus, panic_problem};
use crate::requests::prefer::OUTCOME_APPLIED;
use crate::responses::decisions::{Decision, decision_response, outcome_event};
use crate::spans::RequestTrace;
use sidelock_config::limits;
use sidelock_platform::memory_budget::{MemoryUse, Reservation};
use sidelock_sidecar::service::Unavailable;
use sidelock_table::id::ClaimId;
use sidelock_views::problem::Problem;

/// The task of a wait, with the futures of the request or with its outcome.
const WAIT_BYTES: usize = 5 * 1024;

const ROUTE: &str = "/v1/claims/{claim_id}";

/// The requests of one client whose response may come on its stream.
#[derive(Default)]
pub(crate) struct PendingOutcomes {
    /// Requests that still have their connection.
    connected: AtomicUsize,
    /// The others, by their claim.
    waits: Mutex<HashMap<ClaimId, ClaimWaits>>,
}

/// A client can repeat a request whose 202 it has not got.
#[derive(Default)]
struct ClaimWaits {
    count: usize,
    cancelled: CancellationToken,
}

impl PendingOutcomes {
    /// Ends the requests for this claim without an outcome.
    pub(crate) fn cancel(&self, id: &ClaimId) {
        if let Some(waits) = self.waits.lock().get(id) {
            waits.cancelled.cancel();
        }
    }

    fn register(&self, id: &ClaimId) -> CancellationToken {
        let mut all = self.waits.lock();
        let waits = all.entry(id.clone()).or_default();
        if waits.cancelled.is_cancelled() {
            waits.cancelled = CancellationToken::new();
        }
        waits.count += 1;
        waits.cancelled.clone()
    }

    fn unregister(&self, id: &ClaimId) {
        if let Entry::Occupied(mut waits) = self.waits.lock().entry(id.clone()) {
            waits.get_mut().count -= 1;
            if waits.get().count == 0 {
                waits.remove();
            }
        }
    }
}

/// Counts a request that has its connection.
struct Connected<'a>(&'a AtomicUsize);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A claim request with `Prefer: stream-outcome`.
pub(crate) struct OutcomeRequest {
    pub(crate) state: Arc<AppState>,
    pub(crate) client: Arc<StreamClient>,
    pub(crate) request_id: ClaimId,
    /// The client's limit on connections for claims. Half of them stay free, so that no claim waits for one behind waiters.
    pub(crate) connections: usize,
    pub(crate) claim_id: ClaimId,
    pub(crate) is_durable: bool,
    pub(crate) trace: RequestTrace,
}

impl OutcomeRequest {
    /// The usual response if the decision comes soon, and otherwise 202.
    pub(crate) async fn respond(
        self,
        mut decision: BoxFuture<'static, Decision>,
    ) -> Result<Response, Problem> {
        // Before the claim exists, so that a refusal leaves nothing behind.
        let budget = self.state.sidecar.memory_budget();
        let memory = budget.reserve(MemoryUse::Connections, WAIT_BYTES);
        let memory = memory.map_err(Unavailable::MemoryFull)?;
        if let Some(decided) = self.wait_on_connection(&mut decision).await {
            return Ok(decision_response(&decided?));
        }
        let cancelled = self.client.outcomes().register(&self.claim_id);
        tokio::spawn(self.send_outcome(decision, cancelled, memory));
        let mut response = (StatusCode::ACCEPTED, [OUTCOME_APPLIED]).into_response();
        response.extensions_mut().insert(DeferredStatus);
        Ok(response)
    }

    /// Polls the decision at least once, so that the claim has its place before the client gets 202.
    async fn wait_on_connection(
        &self,
        decision: &mut BoxFuture<'static, Decision>,
    ) -> Option<Decision> {
        let connected = &self.client.outcomes().connected;
        let others = connected.fetch_add(1, Ordering::Relaxed);
        let _counted = Connected(connected);
        if others >= limits::CLIENT_CONNECTED_WAITS_MAX.min(self.connections / 2) {
            return decision.now_or_never();
        }
        let decided = tokio::time::timeout(limits::CLIENT_CONNECTED_WAIT, decision);
        decided.await.ok()
    }

    /// Dropping the decision cancels the claim, or releases a grant that no other response has.
    async fn send_outcome(
        self,
        mut decision: BoxFuture<'static, Decision>,
        cancelled: CancellationToken,
        _memory: Reservation,
    ) {
        let decided = tokio::select! {
            biased;
            () = cancelled.cancelled() => None,
            () = self.client.stream_ended() => None,
            decided = AssertUnwindSafe(&mut decision).catch_unwind() => Some(decided),
        };
        let event = decided.map(|it| self.record(it.unwrap_or_else(|_| Err(panic_problem()))));
        // A durable claim may be repeated at another sidecar, which a late cancellation here would undo.
        if event.is_none() && !self.is_durable && self.client.has_broken_stream() {
            let left =
                tokio::time::timeout(limits::CLIENT_RECONNECT_TIMEOUT, cancelled.cancelled());
            left.await.ok();
        }
        drop(decision);
        self.client.outcomes().unregister(&self.claim_id);
        if let Some(event) = event {
            self.client.send(event).await;
        }
    }

    /// Records the status of the outcome as that of the request, and returns the event.
    fn record(&self, decided: Decision) -> Event {
        let (request_id, trace_id) = (self.request_id.as_str(), &self.trace.trace_id);
        let (status, event) = outcome_event(request_id, &self.claim_id, &decided, trace_id);
        self.trace.record_outcome(status);
        count_request(self.state.sidecar.metrics(), ROUTE, &Method::PUT, status);
        event
    }
}
