//! A lock that the app holds.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use serde_json::{json, Value};
use tokio::runtime::Handle;

use crate::hold::{is_old, Hold};
use crate::http::segment;
use crate::request::millis;
use crate::session::Session;
use crate::sidecar::Sidecar;
use crate::task::TaskId;
use crate::{block, LockError};

/// A lock that you hold. If you only drop it, it is released in the background, and you learn of no loss. A durable lock stays
/// if you drop it.
#[derive(Debug)]
pub struct Lock {
    /// `None` for a fake lock.
    session: Option<Arc<Session>>,
    pub(crate) hold: Arc<Hold>,
    claim_id: Arc<str>,
    tokens: Tokens,
    is_durable: bool,
    is_async_release: bool,
    taken_by: TaskId,
}

/// A restore of the cluster gives a durable lock new tokens. The old ones stay, because the app may have borrowed them.
#[derive(Debug)]
struct Tokens {
    by_name: Arc<BTreeMap<String, u64>>,
    newer: OnceLock<Box<Tokens>>,
}

impl Tokens {
    fn of(claim: &Value) -> Self {
        let locks = claim["locks"].as_array().into_iter().flatten();
        let by_name = locks.filter_map(|lock| Some((lock["name"].as_str()?.into(), lock["token"].as_u64()?))).collect();
        Self { by_name: Arc::new(by_name), newer: OnceLock::new() }
    }

    fn newest(&self) -> &Self {
        self.newer.get().map_or(self, |newer| newer.newest())
    }
}

impl Lock {
    pub(crate) fn new(session: Arc<Session>, hold: Arc<Hold>, claim: &Value, is_durable: bool) -> Self {
        if is_durable {
            session.register_durable(&hold);
        }
        Self::of(Some(session), hold, Tokens::of(claim), is_durable)
    }

    pub(crate) fn without_session(hold: Arc<Hold>, tokens: BTreeMap<String, u64>) -> Self {
        Self::of(None, hold, Tokens { by_name: Arc::new(tokens), newer: OnceLock::new() }, false)
    }

    fn of(session: Option<Arc<Session>>, hold: Arc<Hold>, tokens: Tokens, is_durable: bool) -> Self {
        hold.set_tokens_at_grant(&tokens.by_name);
        Self {
            session,
            claim_id: hold.claim_id(),
            hold,
            tokens,
            is_durable,
            is_async_release: false,
            taken_by: TaskId::current(),
        }
    }

    pub(crate) fn with_async_release(mut self, is_async_release: bool) -> Self {
        self.is_async_release = is_async_release;
        self
    }

    pub(crate) fn is_from(&self, sidecar: &Sidecar) -> bool {
        self.session.as_ref().is_some_and(|it| it.pool.sidecar == *sidecar)
    }

    /// Identifies the holder.
    pub fn claim_id(&self) -> &str {
        &self.claim_id
    }

    /// The fencing token. Send it with every access: the resource refuses smaller ones.
    ///
    /// # Panics
    ///
    /// If the claim has several locks: use [`Self::tokens`].
    pub fn token(&self) -> u64 {
        assert_eq!(self.tokens().len(), 1, "use tokens(): this claim has several locks");
        self.tokens().values().sum()
    }

    /// The fencing token of each lock, by name.
    pub fn tokens(&self) -> &BTreeMap<String, u64> {
        &self.tokens.newest().by_name
    }

    /// The lock is certain until then.
    pub fn deadline(&self) -> Instant {
        self.hold.deadline()
    }

    /// Completes when the lock is lost, within 50 ms of the deadline. Also completes before another task releases the
    /// lock, with the reason `released`, and before a resignation, with `resigned`. The reason is also `released` if a block is
    /// dropped, or ends while you have a clone of its lock.
    /// Never completes after your own release.
    pub fn lost(&self) -> impl Future<Output = LockError> + Send + 'static {
        let (hold, runtime) = (self.hold.clone(), self.session.as_ref().map(|it| it.runtime.clone()));
        let mut lost = Box::pin(async move { hold.lost().await });
        // The timer needs a runtime, and the app may wait outside of one.
        std::future::poll_fn(move |context| {
            let _entered = runtime.as_ref().filter(|_| Handle::try_current().is_err()).map(Handle::enter);
            lost.as_mut().poll(context)
        })
    }

    /// An error unless you are certain to hold the lock now.
    pub fn check(&self) -> Result<(), LockError> {
        self.hold.check()
    }

    /// Renews a durable lock for `ttl` from now, or for as long as before. All other locks need no renewal. After a restore of
    /// the cluster, the lock has new tokens.
    pub async fn renew(&self, ttl: Option<Duration>) -> Result<(), LockError> {
        self.check()?;
        let Some(session) = &self.session else { return Ok(()) };
        let asked = Instant::now();
        let claim = renew_claim(session, self.claim_id(), ttl).await.inspect_err(|error| {
            if error.reason.is_some() {
                self.hold.lose_with(error.clone());
            }
        })?;
        let (known, answered) = (self.tokens.newest(), Tokens::of(&claim));
        if answered.by_name > known.by_name {
            known.newer.get_or_init(|| Box::new(answered));
        }
        accept_renewal(session, &self.hold, asked, &claim).await;
        self.check()
    }

    /// Gives the lock back. An error with a reason if you had lost the lock before.
    pub async fn release(self) -> Result<(), LockError> {
        self.free().await
    }

    /// As [`Self::release`], but you can call it again if it fails.
    ///
    /// A call from another task than the one that took the lock first completes [`Self::lost`]. A call from outside the lock's
    /// block also waits until the block has ended, but for at most 5 seconds. Work that takes longer goes on without the
    /// lock.
    pub async fn try_release(&self) -> Result<(), LockError> {
        let is_own = match self.hold.has_blocks() {
            true => block::is_inside(&self.hold),
            false => self.taken_by == TaskId::current(),
        };
        if !is_own {
            self.hold.stop_blocks("released").await;
        }
        self.free().await
    }

    /// Releases without a signal.
    pub(crate) async fn free(&self) -> Result<(), LockError> {
        let Some(session) = &self.session else { return self.hold.leave().map_or(Ok(()), Err) };
        session.release(&self.hold, self.is_async_release).await
    }

    /// Does nothing if the sidecar has answered a release.
    pub(crate) fn free_in_background(&self) {
        if let Some(session) = self.session.as_ref().filter(|_| !self.hold.is_released()) {
            session.discard(&self.hold);
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.hold.leave();
        let Some(session) = &self.session else { return };
        if self.is_durable {
            session.unregister_durable(&self.hold);
        }
        // A block that is dropped owes the release that has stopped it.
        if !self.is_durable || self.hold.is_stopped() {
            self.free_in_background();
        }
    }
}

/// Extends the deadline. After a slow renewal, that would leave too little time for the next one. So this reads the claim again
/// then, which waits for no disk. If the read fails, the renewal stands.
pub(crate) async fn accept_renewal(session: &Session, hold: &Hold, asked: Instant, claim: &Value) {
    hold.extend(asked, &claim["safe_for_ms"]);
    if is_old(asked, claim) {
        let (target, asked) = (format!("GET /v1/claims/{}", segment(&hold.claim_id())), Instant::now());
        if let Ok(claim) = session.pool.request(&target, None).await {
            hold.extend(asked, &claim["safe_for_ms"]);
        }
    }
}

/// Returns the claim, which holds its locks.
pub(crate) async fn renew_claim(session: &Session, claim_id: &str, ttl: Option<Duration>) -> Result<Value, LockError> {
    let body = ttl.map_or(json!({}), |ttl| json!({ "ttl_ms": millis(ttl) }));
    let claim = session.pool.request(&format!("POST /v1/claims/{}/renew", segment(claim_id)), Some(&body)).await?;
    match claim["state"].as_str().unwrap_or_default() {
        "granted" => Ok(claim),
        "jeopardy" => Err(LockError::new("jeopardy", "the sidecar cannot reach the cluster", true)),
        state => Err(LockError::lost(claim["reason"].as_str().unwrap_or(state))),
    }
}
