//! The responses that a sidecar sends on the client's stream, so that a waiting call needs no connection.

use std::collections::{BTreeMap, HashMap};
use std::future::{pending, Future};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::sync::{oneshot, watch};

use crate::mutex::locked;
use crate::LockError;

/// How long a release waits for cancellations. A sidecar answers much sooner, unless it hangs or has no quorum.
pub(crate) const CANCELLATIONS_WAIT_MAX: Duration = Duration::from_millis(250);
/// While a call still wants a lock, its releases wait for cancellations only this often. Steady ones would delay each release.
const WANTED_INTERVAL: Duration = Duration::from_secs(1);

/// The requests of one stream that may still get an outcome.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    state: Mutex<State>,
    /// The last `given_up_count` that the keeper has sent to the sidecar.
    cancelled_count: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    last_request_id: u64,
    pending: HashMap<u64, oneshot::Sender<Value>>,
    /// The claims that still wait at the sidecar, although their callers are gone.
    given_up: Vec<String>,
    /// Of all such claims so far.
    given_up_count: u64,
    /// By lock, the count at its last such claim, until that is cancelled.
    last_given_up: HashMap<String, u64>,
    /// By lock.
    demands: HashMap<String, Demand>,
    has_ended: bool,
}

/// A lock for which requests wait on the stream.
#[derive(Debug, Default)]
struct Demand {
    newest_request_id: u64,
    /// When a release last began to wait for cancellations, and for which `given_up_count`.
    awaited: Option<(Instant, u64)>,
}

impl Demand {
    /// A release beside the one that waits gets the same count.
    fn count_to_await(&mut self, last_given_up: u64) -> Option<u64> {
        let recent = self.awaited.filter(|(at, _)| at.elapsed() < WANTED_INTERVAL);
        let (at, count) = *self.awaited.insert(recent.unwrap_or_else(|| (Instant::now(), last_given_up)));
        (at.elapsed() < CANCELLATIONS_WAIT_MAX).then_some(count)
    }
}

impl Outcomes {
    /// Comes before the request, because the outcome can overtake the 202.
    pub(crate) fn register(self: &Arc<Self>) -> Result<Outcome, LockError> {
        let (mut state, (send, event)) = (locked(&self.state), oneshot::channel());
        if state.has_ended {
            return Err(stream_ended());
        }
        let request_id = state.last_request_id + 1;
        state.last_request_id = request_id;
        state.pending.insert(request_id, send);
        Ok(Outcome { outcomes: self.clone(), request_id, event: Some(event), waiting_claim: None })
    }

    /// Ignores the outcome of an unknown request: its caller has given up, or has repeated it.
    pub(crate) fn deliver(&self, event: Value) {
        let request_id = event["request_id"].as_str().and_then(|id| id.parse().ok());
        if let Some(caller) = request_id.and_then(|id| self.remove(id)) {
            caller.send(event).ok();
        }
    }

    /// Also returns the number for [`Self::set_cancelled`].
    pub(crate) fn take_given_up(&self) -> (Vec<String>, u64) {
        let mut state = locked(&self.state);
        (std::mem::take(&mut state.given_up), state.given_up_count)
    }

    pub(crate) fn set_cancelled(&self, count: u64) {
        locked(&self.state).last_given_up.retain(|_, last| *last > count);
        self.cancelled_count.send_replace(count);
    }

    /// Ends when the waits for these locks that were given up until now are cancelled. `None` if they are already.
    /// Without `locks`, all locks count.
    pub(crate) fn cancellations(&self, locks: Option<&BTreeMap<String, u64>>) -> Option<impl Future<Output = ()>> {
        let State { last_given_up, demands, .. } = &mut *locked(&self.state);
        let count_to_await = |lock: &String| {
            let last = *last_given_up.get(lock)?;
            demands.get_mut(lock).map_or(Some(last), |it| it.count_to_await(last))
        };
        let count = match locks {
            Some(locks) => locks.keys().filter_map(count_to_await).max()?,
            None => last_given_up.keys().filter_map(count_to_await).max()?,
        };
        let mut cancelled = self.cancelled_count.subscribe();
        Some(async move { drop(cancelled.wait_for(|it| *it >= count).await) })
    }

    /// Fails all requests, also later ones.
    pub(crate) fn end(&self) {
        // Dropped after the mutex is free, because a waker may drop its task, and so an `Outcome`.
        let _pending = std::mem::replace(&mut *locked(&self.state), State { has_ended: true, ..State::default() });
    }

    fn remove(&self, request_id: u64) -> Option<oneshot::Sender<Value>> {
        locked(&self.state).pending.remove(&request_id)
    }
}

/// The response to one request, if the sidecar sends it on the stream.
pub(crate) struct Outcome {
    outcomes: Arc<Outcomes>,
    request_id: u64,
    /// `None` once the stream has ended.
    event: Option<oneshot::Receiver<Value>>,
    /// The id and the locks.
    waiting_claim: Option<(Arc<str>, Vec<String>)>,
}

impl Outcome {
    /// Ends with CRLF. `connections` is the limit for claims.
    pub(crate) fn header(&self, connections: usize) -> String {
        format!("Prefer: stream-outcome={}, claim-connections={connections}\r\n", self.request_id)
    }

    /// For the time before the 202. Outlasts the stream, because the request's connection may still bring a grant.
    pub(crate) async fn early_response(&mut self) -> Result<Value, LockError> {
        match self.next_event().await {
            Some(event) => response_of(event),
            None => pending().await,
        }
    }

    /// Records the 202. Only such a claim is abandoned: a grant would lose its stream, and so outlive a process that ends
    /// before its `DELETE`.
    pub(crate) fn set_waiting(&mut self, claim_id: Arc<str>, locks: Vec<String>) {
        let mut state = locked(&self.outcomes.state);
        for lock in &locks {
            state.demands.entry(lock.clone()).or_default().newest_request_id = self.request_id;
        }
        self.waiting_claim = Some((claim_id, locks));
    }

    /// For the time after the 202.
    pub(crate) async fn response(mut self) -> Result<Value, LockError> {
        response_of(self.next_event().await.ok_or_else(stream_ended)?)
    }

    async fn next_event(&mut self) -> Option<Value> {
        let event = self.event.as_mut()?.await.ok();
        self.event = None;
        event
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        let is_pending = self.outcomes.remove(self.request_id).is_some();
        let Some((claim_id, locks)) = self.waiting_claim.take() else { return };
        let mut state = locked(&self.outcomes.state);
        for lock in &locks {
            if state.demands.get(lock).is_some_and(|it| it.newest_request_id == self.request_id) {
                state.demands.remove(lock);
            }
        }
        if is_pending {
            state.given_up.push(claim_id.to_string());
            state.given_up_count += 1;
            let count = state.given_up_count;
            state.last_given_up.extend(locks.into_iter().map(|lock| (lock, count)));
        }
    }
}

fn response_of(mut event: Value) -> Result<Value, LockError> {
    let body = event["body"].take();
    match event["status"].as_u64() {
        Some(200..300) => Ok(body),
        _ => Err(LockError::of_problem(&body).unwrap_or_else(|| LockError::unreachable("an outcome is malformed"))),
    }
}

fn stream_ended() -> LockError {
    LockError::unreachable("the event stream broke during the wait")
}
