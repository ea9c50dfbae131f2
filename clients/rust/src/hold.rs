//! What is known about one claim: its deadline, and whether it is lost. Needs no task.

use std::future::{pending, poll_fn, Future};
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout_at;

use crate::LockError;

#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) claim_id: String,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` before the grant.
    deadline: Option<Instant>,
    lost: Option<LockError>,
    /// The app has stopped its work, so it needs to hear of no loss.
    is_left: bool,
    /// The sidecar has answered a release.
    is_released: bool,
}

impl Hold {
    pub(crate) fn new(claim_id: String) -> Self {
        Self { claim_id, state: watch::Sender::default() }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.state.borrow().deadline.unwrap_or_else(Instant::now)
    }

    /// The safe time counts from before the request: early is safe. A deadline that has passed is final.
    pub(crate) fn extend(&self, asked: Instant, safe_for_ms: &Value) {
        if self.loss().is_none() {
            self.state.send_modify(|state| state.deadline = state.deadline.max(Some(asked + duration(safe_for_ms))));
        }
    }

    /// The first loss counts, unless the app has left the lock before.
    pub(crate) fn lose(&self, reason: &str) {
        self.state.send_if_modified(|state| {
            let is_first = state.lost.is_none() && !state.is_left;
            if is_first {
                state.lost = Some(LockError::lost(reason));
            }
            is_first
        });
    }

    pub(crate) fn loss(&self) -> Option<LockError> {
        let deadline = self.state.borrow().deadline;
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            self.lose("deadline-passed");
        }
        self.state.borrow().lost.clone()
    }

    pub(crate) fn check(&self) -> Result<(), LockError> {
        match self.loss() {
            Some(loss) => Err(loss),
            None if self.state.borrow().is_left => Err(LockError::lost("released")),
            None => Ok(()),
        }
    }

    /// Returns the loss, if there was one before.
    pub(crate) fn leave(&self) -> Option<LockError> {
        self.loss();
        self.state.send_modify(|state| state.is_left = true);
        self.loss()
    }

    pub(crate) fn is_released(&self) -> bool {
        self.state.borrow().is_released
    }

    pub(crate) fn set_released(&self) {
        self.state.send_modify(|state| state.is_released = true);
    }

    /// Completes when the lock is lost or left.
    pub(crate) async fn over(&self) {
        let mut changes = self.state.subscribe();
        while self.check().is_ok() {
            timeout_at(self.deadline().into(), changes.changed()).await.ok();
        }
    }

    pub(crate) async fn lost(&self) -> LockError {
        self.over().await;
        match self.loss() {
            Some(loss) => loss,
            None => pending().await,
        }
    }
}

/// Zero if the field is absent.
pub(crate) fn duration(ms: &Value) -> Duration {
    Duration::from_millis(ms.as_u64().unwrap_or_default())
}

/// The result of the future that is ready first. `tokio::select!` would make apps compile tokio's macros.
pub(crate) async fn race<T>(preferred: impl Future<Output = T>, other: impl Future<Output = T>) -> T {
    let (mut preferred, mut other) = (pin!(preferred), pin!(other));
    poll_fn(|context| match preferred.as_mut().poll(context) {
        Poll::Pending => other.as_mut().poll(context),
        ready => ready,
    })
    .await
}
