//! Moves the response to a claim request onto the client's stream, so that a waiting call needs no connection. The request
//! itself runs as if it blocked. The rules are in `docs/internals/client-protocol.md`.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::http::{HeaderValue, header};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::client_streams::StreamClient;
use crate::context::AppState;
use crate::middleware::{DeferredStatus, panic_problem};
use crate::requests::prefer::OUTCOME_APPLIED;
use crate::responses::decisions::{decision_response, outcome_event};
use crate::spans::RequestTrace;
use sidelock_config::limits;
use sidelock_http::json::ACCEPTED;
use sidelock_platform::clock::{BootClock, Clock};
use sidelock_platform::memory_budget::{MemoryUse, Priority, Reservation};
use sidelock_sidecar::service::{ClaimAnswer, ClaimError, Unavailable};
use sidelock_table::apply::policy::WAITERS_MAX;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_views::problem::{Problem, ProblemCode};

/// The task of a wait, with the futures of the request or with its outcome.
const WAIT_BYTES: usize = 5 * 1024;
/// A client's second and later waits for a lock must leave this part of the budget free. The lock's holder may need another
/// lock before it releases.
const LEFT_TO_OTHER_LOCKS_DIVISOR: usize = 8;
/// The connections that a client's waits keep take at most this part of the budget.
const CONNECTED_DIVISOR: usize = 8;

const ROUTE: &str = "/v1/claims/{claim_id}";

type Decision = BoxFuture<'static, Result<ClaimAnswer, ClaimError>>;

/// A claim request with `Prefer: stream-outcome`.
pub(crate) struct OutcomeRequest {
    pub(crate) state: Arc<AppState>,
    pub(crate) client: Arc<StreamClient>,
    pub(crate) request_id: ClaimId,
    /// The client's limit on connections for claims. Half of them stay free, so that no claim waits for one behind waiters.
    pub(crate) connections: usize,
    pub(crate) claim_id: ClaimId,
    pub(crate) first_lock: LockName,
    pub(crate) may_wait: bool,
    pub(crate) trace: RequestTrace,
}

impl OutcomeRequest {
    /// The usual response if the decision comes soon, and otherwise 202.
    pub(crate) async fn respond(self, mut decision: Decision) -> Result<Response, Problem> {
        // Before the claim exists, so that a refusal leaves nothing behind.
        let memory = match self.admit() {
            Ok(memory) => memory,
            Err(problem) => return self.refuse_at_once(problem),
        };
        if let Some(decided) = self.wait_on_connection(&mut decision).await {
            return Ok(decision_response(
                &decided.map_err(|error| self.refuse(problem_of(error)))?,
            ));
        }
        let outcomes = self.client.outcomes();
        let cancelled = outcomes.register(&self.claim_id, &self.first_lock);
        tokio::spawn(self.send_outcome(decision, cancelled, memory));
        Ok(accepted())
    }

    /// The response `overloaded` closes its connection, so a client with many waiters gets it on the stream.
    fn refuse_at_once(&self, problem: Problem) -> Result<Response, Problem> {
        let problem = self.refuse(problem);
        let Some(room) = self.client.room().filter(|_| self.waits_ahead() > 0) else {
            return Err(problem);
        };
        room.send(self.record(Err(problem)));
        Ok(accepted())
    }

    /// The client's other waits for the same lock.
    fn waits_ahead(&self) -> usize {
        match self.may_wait {
            true => self.client.outcomes().count_for(&self.first_lock),
            false => 0,
        }
    }

    fn refuse(&self, problem: Problem) -> Problem {
        if problem.code() != ProblemCode::Overloaded {
            return problem;
        }
        // The idle connections of a pool could otherwise keep the memory that its claims need, for as long as they are refused.
        let problem = problem.with_header(header::CONNECTION, HeaderValue::from_static("close"));
        // A wait that has its outcome still counts itself.
        if self.waits_ahead() <= 1 {
            return problem;
        }
        problem.with_retry_after(self.client.outcomes().plan_repetition(BootClock.now()))
    }

    fn admit(&self) -> Result<Reservation, Problem> {
        let budget = self.state.sidecar.memory_budget();
        let ahead = self.waits_ahead();
        if ahead >= limits::CLIENT_WAITERS_MAX {
            let lock = self.first_lock.as_str();
            let detail = format!(
                "{ahead} calls of this client already wait for lock {lock:?}; try again later"
            );
            return Err(Problem::new(ProblemCode::Overloaded, detail));
        }
        let limit = budget.limit().filter(|_| ahead > 0);
        let needed = WAIT_BYTES + limit.map_or(0, |it| it / LEFT_TO_OTHER_LOCKS_DIVISOR);
        let checked = budget.check(MemoryUse::Connections, needed, Priority::Normal);
        checked.map_err(|full| ClaimError::from(Unavailable::MemoryFull(full)))?;
        Ok(budget.charge(MemoryUse::Connections, WAIT_BYTES))
    }

    /// Polls the decision at least once while the stream is open, so that the claim has its place before the client gets 202.
    async fn wait_on_connection(
        &self,
        decision: &mut Decision,
    ) -> Option<Result<ClaimAnswer, ClaimError>> {
        let bytes_max = self.state.sidecar.memory_budget().share(CONNECTED_DIVISOR);
        let count_max = (self.connections / 2)
            .min(bytes_max / limits::CONNECTION_BYTES)
            .min(limits::CLIENT_CONNECTED_WAITS_MAX);
        let Some(_connected) = self.client.outcomes().stay_connected(count_max) else {
            return decision.now_or_never();
        };
        tokio::select! {
            biased;
            // A later grant would end as soon as it is bound, but the response would report it as held.
            () = self.client.closed_by_app() => None,
            decided = tokio::time::timeout(limits::CLIENT_CONNECTED_WAIT, decision) => decided.ok(),
        }
    }

    /// Dropping the decision cancels the claim, or releases a grant that no other response has.
    async fn send_outcome(
        self,
        mut decision: Decision,
        cancelled: CancellationToken,
        _memory: Reservation,
    ) {
        let event = tokio::select! {
            biased;
            () = cancelled.cancelled() => None,
            () = self.client.stream_ended() => None,
            decided = AssertUnwindSafe(&mut decision).catch_unwind() => Some(match decided {
                Ok(decided) => self.record(decided.map_err(|error| self.refuse(problem_of(error)))),
                Err(_panic) => self.record(Err(panic_problem())),
            }),
        };
        // The claim keeps its place for a repeated request. A grant stays in the decision, which nobody polls any more.
        if event.is_none() && self.client.has_broken_stream() {
            let timeout = limits::CLIENT_RECONNECT_TIMEOUT;
            let waited = tokio::time::timeout(timeout, cancelled.cancelled());
            waited.await.ok();
        }
        drop(decision);
        let outcomes = self.client.outcomes();
        outcomes.unregister(&self.claim_id, &self.first_lock);
        if let Some(event) = event {
            self.client.send(event).await;
        }
    }

    /// Records the status of the outcome as that of the request, and returns the event.
    fn record(&self, decided: Result<ClaimAnswer, Problem>) -> Event {
        let (request_id, trace_id) = (self.request_id.as_str(), &self.trace.trace_id);
        let (status, event) = outcome_event(request_id, &self.claim_id, &decided, trace_id);
        self.trace.record_outcome(status);
        let metrics = self.state.sidecar.metrics();
        metrics.record_request(ROUTE, "PUT", status);
        event
    }
}

fn accepted() -> Response {
    let mut response = (ACCEPTED, [OUTCOME_APPLIED]).into_response();
    response.extensions_mut().insert(DeferredStatus);
    response
}

/// A queue that is full without a policy's limit is a lack of capacity, so the client waits for room as in an outage. Otherwise
/// a process could have no more tasks for one lock than a queue has places.
fn problem_of(error: ClaimError) -> Problem {
    let ClaimError::QueueFull {
        waiters_max: WAITERS_MAX,
        ..
    } = error
    else {
        return error.into();
    };
    let detail = Problem::from(error).detail().to_owned();
    Problem::new(ProblemCode::Overloaded, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_is_an_overload_unless_a_policy_has_set_its_limit() {
        for (waiters_max, code) in [(WAITERS_MAX, "overloaded"), (5, "quota-exceeded")] {
            let full = ClaimError::QueueFull {
                lock: LockName::parse("a").unwrap(),
                waiters_max,
                policy: "".into(),
            };
            assert_eq!(problem_of(full).code().as_str(), code);
        }
    }
}
