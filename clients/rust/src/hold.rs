//! What is known about one claim: its deadline, and whether it is lost. Needs no task.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::sync::watch;

use crate::mutex::locked;
use crate::real_time::timeout;
use crate::LockError;

/// How long a release waits for a block. Without a limit, a task that releases in place of polling the block would hang.
const BLOCK_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Hold {
    /// Changes only before the grant.
    claim_id: Mutex<Arc<str>>,
    /// Of the last request for the claim. `None` while that request has no stream.
    client_id: Mutex<Option<String>>,
    tokens_at_grant: OnceLock<Arc<BTreeMap<String, u64>>>,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` before the grant.
    deadline: Option<Instant>,
    lost: Option<LockError>,
    /// The signal of a release from elsewhere. Unlike after a loss, the claim is still kept.
    stopped: Option<LockError>,
    /// How many blocks run work under the claim.
    blocks: usize,
    /// The app has stopped its work, so it needs to hear of no loss.
    is_left: bool,
    /// The sidecar has answered a release, or the request for the claim has failed.
    is_released: bool,
}

impl Hold {
    pub(crate) fn new(claim_id: &str) -> Self {
        Self {
            claim_id: Mutex::new(claim_id.into()),
            client_id: Mutex::default(),
            tokens_at_grant: OnceLock::new(),
            state: watch::Sender::default(),
        }
    }

    pub(crate) fn claim_id(&self) -> Arc<str> {
        locked(&self.claim_id).clone()
    }

    pub(crate) fn set_tokens_at_grant(&self, tokens: &Arc<BTreeMap<String, u64>>) {
        self.tokens_at_grant.get_or_init(|| tokens.clone());
    }

    pub(crate) fn tokens_at_grant(&self) -> Option<&BTreeMap<String, u64>> {
        self.tokens_at_grant.get().map(Arc::as_ref)
    }

    pub(crate) fn token_at_grant(&self, name: &str) -> Option<u64> {
        self.tokens_at_grant()?.get(name).copied()
    }

    pub(crate) fn set_client_id(&self, client_id: Option<String>) {
        *locked(&self.client_id) = client_id;
    }

    /// Whether the last request for the claim has named this stream, or may still do so.
    pub(crate) fn may_use(&self, client_id: &str) -> bool {
        locked(&self.client_id).as_deref().is_none_or(|own| own == client_id)
    }

    /// Stands for a new claim, after one that the app never got. A resignation stays in force.
    pub(crate) fn replace_claim(&self, claim_id: &str) {
        *locked(&self.claim_id) = claim_id.into();
        self.state.send_modify(|state| state.lost = None);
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

    pub(crate) fn lose(&self, reason: &str) {
        self.lose_with(LockError::lost(reason));
    }

    /// The first loss counts, unless the app has left the lock before.
    pub(crate) fn lose_with(&self, loss: LockError) {
        self.state.send_if_modified(|state| {
            let is_first = state.lost.is_none() && !state.is_left;
            if is_first {
                state.lost = Some(loss);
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

    /// Tells the work to stop, unless the app has left the lock.
    pub(crate) fn stop(&self, reason: &str) {
        self.state.send_modify(|state| {
            if !state.is_left {
                state.stopped.get_or_insert_with(|| LockError::lost(reason));
            }
        });
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state.borrow().stopped.is_some()
    }

    /// Needs no grant, unlike [`Self::lost`].
    pub(crate) async fn stopped(&self) {
        self.state.subscribe().wait_for(|state| state.stopped.is_some()).await.ok();
    }

    /// Why the work must stop.
    fn signal(&self) -> Option<LockError> {
        self.loss().or_else(|| self.state.borrow().stopped.clone())
    }

    /// Counts a block until the guard is dropped. Fails unless the lock is held.
    pub(crate) fn enter(&self) -> Result<BlockGuard<'_>, LockError> {
        self.state.send_if_modified(|state| {
            state.blocks += 1;
            false
        });
        let guard = BlockGuard(self);
        self.check().map(|()| guard)
    }

    pub(crate) fn has_blocks(&self) -> bool {
        self.state.borrow().blocks > 0
    }

    /// Signals the work, and waits until no block runs any under the lock. False if [`BLOCK_WAIT_MAX`] has run out.
    pub(crate) async fn stop_blocks(&self, reason: &str) -> bool {
        self.stop(reason);
        self.blocks_ended().await
    }

    /// The wait of [`Self::stop_blocks`], for a lock that is stopped or lost.
    pub(crate) async fn blocks_ended(&self) -> bool {
        let mut changes = self.state.subscribe();
        let ended = changes.wait_for(|state| state.blocks == 0 || state.is_left);
        timeout(BLOCK_WAIT_MAX, ended).await.map(drop).is_ok()
    }

    pub(crate) fn check(&self) -> Result<(), LockError> {
        match self.signal() {
            Some(signal) => Err(signal),
            None if self.is_left() => Err(LockError::lost("released")),
            None => Ok(()),
        }
    }

    /// Returns the loss, if there was one before.
    pub(crate) fn leave(&self) -> Option<LockError> {
        self.loss();
        self.state.send_modify(|state| state.is_left = true);
        self.loss()
    }

    pub(crate) fn is_granted(&self) -> bool {
        self.state.borrow().deadline.is_some()
    }

    pub(crate) fn is_left(&self) -> bool {
        self.state.borrow().is_left
    }

    pub(crate) fn is_released(&self) -> bool {
        self.state.borrow().is_released
    }

    pub(crate) fn set_released(&self) {
        self.state.send_modify(|state| state.is_released = true);
    }

    /// Whether the lock is lost or left.
    pub(crate) fn is_over(&self) -> bool {
        self.loss().is_some() || self.is_left()
    }

    /// Completes when the lock is lost or stopped.
    pub(crate) async fn lost(&self) -> LockError {
        let mut changes = self.state.subscribe();
        while self.check().is_ok() {
            timeout(self.deadline().saturating_duration_since(Instant::now()), changes.changed()).await.ok();
        }
        match self.signal() {
            Some(signal) => signal,
            None => pending().await,
        }
    }
}

/// See [`Hold::enter`].
pub(crate) struct BlockGuard<'a>(&'a Hold);

impl Drop for BlockGuard<'_> {
    fn drop(&mut self) {
        self.0.state.send_if_modified(|state| {
            state.blocks -= 1;
            state.stopped.is_some() || state.lost.is_some()
        });
    }
}

/// Whether the answer took more than a tenth of its safe time. The deadline lacks that time, because the sidecar counts from its
/// answer.
pub(crate) fn is_old(asked: Instant, claim: &Value) -> bool {
    asked.elapsed() > duration(&claim["safe_for_ms"]) / 10
}

/// Zero if the field is absent.
pub(crate) fn duration(ms: &Value) -> Duration {
    Duration::from_millis(ms.as_u64().unwrap_or_default())
}
