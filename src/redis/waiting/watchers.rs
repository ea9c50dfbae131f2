//! Finds out when locks are free, with one waiting read for all clients of a lock.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;

use crate::recent::Recent;
use sidelock_config::limits::REDIS_WATCHED_LOCKS_MAX;
use sidelock_platform::memory_budget::{BudgetFull, MemoryUse, Reservation};
use sidelock_queries::locks::GetLock;
use sidelock_sidecar::service::{Consistency, Sidecar, TraceContext, TypedRead};
use sidelock_table::command::{Compare, Transaction};
use sidelock_table::id::{LockName, Revision, SessionId};

/// A free lock is reported again after this time: a message wakes one thread, which may have given up.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The wait of one read of a held lock. It occupies the leader to its end, even if all clients have left.
const LONG_POLL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The task that watches a lock, and its read.
const WATCHER_BYTES: usize = 4 * 1_024;
/// A subscriber that misses more refusals reads [`Watchers::wanted_locks`].
const UNREAD_REFUSALS_MAX: usize = 256;

pub struct Watchers {
    sidecar: Arc<dyn Sidecar>,
    /// Whether each lock is free. A task reads it.
    watched: Mutex<BTreeMap<LockName, watch::Sender<bool>>>,
    wanted: Recent<LockName, (), REDIS_WATCHED_LOCKS_MAX>,
    refusals: broadcast::Sender<LockName>,
}

impl Watchers {
    pub fn new(sidecar: Arc<dyn Sidecar>) -> Self {
        Self {
            sidecar,
            watched: Mutex::default(),
            wanted: Recent::default(),
            refusals: broadcast::Sender::new(UNREAD_REFUSALS_MAX),
        }
    }

    pub fn reserve(&self, bytes: usize) -> Result<Reservation, BudgetFull> {
        self.sidecar
            .memory_budget()
            .reserve(MemoryUse::Redis, bytes)
    }

    /// Records that a client has found a lock held, and may wait for it.
    pub fn record_refusal(&self, lock: &LockName) {
        self.wanted.insert(lock.clone(), ());
        // There may be no subscriber.
        drop(self.refusals.send(lock.clone()));
    }

    pub fn refusals(&self) -> broadcast::Receiver<LockName> {
        self.refusals.subscribe()
    }

    /// The locks of recent refusals, for a subscriber that was not connected then.
    pub fn wanted_locks(&self) -> Vec<LockName> {
        self.wanted.keys()
    }

    /// Yields when the lock is free, and again each second while it stays free. Items that are not read in time are merged.
    pub fn when_free(self: &Arc<Self>, lock: LockName) -> BoxStream<'static, ()> {
        let states = match self.subscribe(&lock) {
            Some(mut state) => {
                state.mark_changed();
                stream::unfold(state, |mut state| async move {
                    state.changed().await.ok()?;
                    let is_free = *state.borrow_and_update();
                    Some((is_free, state))
                })
                .boxed()
            }
            None => stream::unfold((self.clone(), lock), |(watchers, lock)| async move {
                sleep(REPEAT_INTERVAL).await;
                let is_free = watchers.can_take(&lock).await;
                Some((is_free, (watchers, lock)))
            })
            .boxed(),
        };
        states
            .filter_map(|is_free| ready(is_free.then_some(())))
            .boxed()
    }

    /// `None` if too many locks are watched.
    fn subscribe(self: &Arc<Self>, lock: &LockName) -> Option<watch::Receiver<bool>> {
        let mut watched = self.watched.lock();
        if let Some(state) = watched.get(lock) {
            return Some(state.subscribe());
        }
        if watched.len() >= REDIS_WATCHED_LOCKS_MAX {
            return None;
        }
        let memory = self.reserve(WATCHER_BYTES).ok()?;
        let (state, receiver) = watch::channel(false);
        watched.insert(lock.clone(), state.clone());
        tokio::spawn(self.clone().watch_lock(lock.clone(), state, memory));
        Some(receiver)
    }

    async fn watch_lock(
        self: Arc<Self>,
        lock: LockName,
        state: watch::Sender<bool>,
        _memory: Reservation,
    ) {
        let (mut revision, mut was_used) = (None, false);
        while !self.forget_if_unwanted(&lock) {
            let wait = match (revision, was_used) {
                (None, _) => Duration::ZERO,
                (_, true) => LONG_POLL,
                (_, false) => REPEAT_INTERVAL,
            };
            let query = GetLock {
                name: lock.clone(),
                after: revision,
                wait,
            };
            let read = self.sidecar.read(query, Consistency::Linearizable).await;
            let view = read.ok().map(|read| read.value);
            let is_used = view.as_ref().is_some_and(|view| view.matches_state(None));
            revision = view.map(|view| view.revision);
            if is_used {
                state.send_replace(false);
            } else if was_used && revision.is_some() {
                // Few locks are closed, so waiters do not wait for the second read.
                state.send_replace(true);
                if !self.can_take(&lock).await {
                    state.send_replace(false);
                }
            } else {
                state.send_replace(self.can_take(&lock).await);
            }
            was_used = is_used;
            if revision.is_none() {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Unlike the read of a lock, this sees a closure, and needs only the right to claim.
    async fn can_take(&self, lock: &LockName) -> bool {
        let read = Transaction {
            session: SessionId(0),
            attempt: 0,
            compares: vec![Compare::new(lock.clone(), Revision(0))],
            changes: Vec::new(),
        };
        let reply = self.sidecar.transact(read, TraceContext::default()).await;
        reply.is_ok_and(|reply| {
            reply
                .keys
                .iter()
                .all(|key| key.holder.is_none() && !key.is_closed)
        })
    }

    fn forget_if_unwanted(&self, lock: &LockName) -> bool {
        let mut watched = self.watched.lock();
        let is_unwanted = watched.get(lock).is_none_or(watch::Sender::is_closed);
        if is_unwanted {
            watched.remove(lock);
        }
        is_unwanted
    }
}
