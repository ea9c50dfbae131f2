//! Keeps all claims of a runtime at one sidecar: one stream binds them, and one task, the keeper, renews them.
//!
//! The keeper, the streams and cancellations run on a thread of their own. Claims and releases run in the app's tasks, so a
//! free lock involves no other thread.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use serde_json::{json, Value};
use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore};
use tokio::time::timeout_at;

use crate::client_stream::{ClientStream, Listener};
use crate::hold::Hold;
use crate::http::segment;
use crate::keeper_thread::KeeperThread;
use crate::mutex::locked;
use crate::outcomes::CANCELLATIONS_WAIT_MAX;
use crate::pool::Pool;
use crate::real_time::{response_timeout, sleep, timeout};
use crate::retired::RetiredStream;
use crate::sidecar::{Sidecar, ANSWER_MAX, RETRY};
use crate::warning::RareWarning;
use crate::{test_servers, LockError};

/// Apps make a `Client` for each lock, so sessions are shared.
static SESSIONS: Mutex<Vec<Weak<Session>>> = Mutex::new(Vec::new());
static BROKEN_STREAM: RareWarning = RareWarning::new();

/// A session that nobody has used for so long closes its connections, and ends its thread.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The keeper wakes at least this often, so a lock with a common lease need not wake it.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// How long a release is repeated that nobody waits for.
const CLEANUP_MAX: Duration = Duration::from_secs(60);
/// So many cancelled claims are deleted at once. Each needs a connection, and an app can cancel thousands.
const CLEANUPS_MAX: usize = 16;
/// How long the release of a lost lock waits for the sidecar, which has often caused the loss.
const LOST_RELEASE_MAX: Duration = Duration::from_millis(500);
/// The sidecar's limit.
const RENEWAL_IDS_MAX: usize = 1_000;
/// The sidecar may not know of a loss, and would count a release.
const PREFER_LOST: &str = "Prefer: lost\r\n";

pub(crate) struct Session {
    pub(crate) pool: Arc<Pool>,
    /// The app's runtime.
    pub(crate) runtime: Handle,
    pub(crate) keeper_thread: KeeperThread,
    /// The sockets of `pool` make no progress while the app's runtime is blocked.
    keeper_pool: Pool,
    /// On the keeper's thread too, but it leaves the connection for renewals alone.
    cleanup_pool: Arc<Pool>,
    state: Arc<Mutex<State>>,
    /// Locked while a stream is opened, and only on the keeper's thread. Has the last failure, and when that attempt began.
    opening: AsyncMutex<Option<(Instant, LockError)>>,
    wake: Notify,
    cleanups: Semaphore,
}

#[derive(Debug)]
struct State {
    stream: Option<Arc<ClientStream>>,
    claims: HashMap<Arc<str>, KeptClaim>,
    /// The durable locks that the app has. Each `Client::renew` of an id adds one.
    durable: HashMap<Arc<str>, Vec<Arc<Hold>>>,
    /// Claims that the stream must stop keeping alive, or waiting for.
    abandoned: Vec<String>,
    wakes_at: Instant,
    /// From then on, the session ends as soon as only the keeper has it.
    idle_at: Instant,
}

#[derive(Debug)]
struct KeptClaim {
    hold: Arc<Hold>,
    /// From when the claim joins the renewal of others, and when it needs one. `None` before the grant.
    renewal: Option<(Instant, Instant)>,
    /// Such a claim is here only until its grant.
    is_durable: bool,
}

/// A printed lock must not show the ids of other claims.
impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pool.sidecar.fmt(f)
    }
}

impl Session {
    pub(crate) fn of(sidecar: &Sidecar) -> Result<Arc<Self>, LockError> {
        let (mut sessions, now) = (locked(&SESSIONS), Instant::now());
        let mut live = sessions.iter().filter_map(Weak::upgrade);
        if let Some(session) = live.find(|it| it.pool.sidecar == *sidecar && it.pool.is_of_this_runtime()) {
            locked(&session.state).idle_at = now + IDLE_MAX;
            return Ok(session);
        }
        let state = Arc::new(Mutex::new(State {
            stream: None,
            claims: HashMap::new(),
            durable: HashMap::new(),
            abandoned: Vec::new(),
            wakes_at: now,
            idle_at: now + IDLE_MAX,
        }));
        let (runtime, kept) = (Handle::current(), state.clone());
        // A lock can outlive its runtime, but the closed stream frees it.
        let end_claims = move || {
            let mut state = locked(&kept);
            state.claims.values().for_each(|claim| claim.hold.lose("stream-closed"));
            state.stream = None;
        };
        let keeper_thread = KeeperThread::start(&runtime, end_claims)
            .map_err(|error| LockError::unreachable(format!("cannot start the thread that renews locks: {error}")))?;
        let session = Arc::new(Self {
            pool: Arc::new(Pool::new(sidecar.clone(), &runtime)),
            runtime,
            keeper_pool: Pool::new(sidecar.clone(), &keeper_thread.runtime),
            cleanup_pool: Arc::new(Pool::new(sidecar.clone(), &keeper_thread.runtime)),
            keeper_thread,
            state,
            opening: AsyncMutex::default(),
            wake: Notify::new(),
            cleanups: Semaphore::new(CLEANUPS_MAX),
        });
        sessions.retain(|it| it.strong_count() > 0);
        sessions.push(Arc::downgrade(&session));
        session.keeper_thread.runtime.spawn(session.clone().run_keeper());
        Ok(session)
    }

    /// Ends the sessions of all runtimes at this sidecar, as soon as nothing has them.
    pub(crate) fn close_unused(sidecar: &Sidecar) {
        // While this is locked, no keeper takes the reference of this loop for a user.
        let sessions = locked(&SESSIONS);
        for session in sessions.iter().filter_map(Weak::upgrade).filter(|it| it.pool.sidecar == *sidecar) {
            locked(&session.state).idle_at = Instant::now();
            session.wake.notify_one();
        }
    }

    /// Opens the stream if needed.
    pub(crate) async fn stream(self: &Arc<Self>) -> Result<Arc<ClientStream>, LockError> {
        if let Some(stream) = &locked(&self.state).stream {
            return Ok(stream.clone());
        }
        let opened = self.keeper_thread.runtime.spawn(self.clone().open_stream_once(Instant::now())).await;
        opened.map_err(|_| LockError::runtime_ended())?
    }

    /// The calls share an attempt, also one that fails: during an outage, thousands may ask at once.
    async fn open_stream_once(self: Arc<Self>, asked: Instant) -> Result<Arc<ClientStream>, LockError> {
        let open = async {
            let mut failure = self.opening.lock().await;
            if let Some(stream) = &locked(&self.state).stream {
                return Ok(stream.clone());
            }
            if let Some((_, error)) = failure.as_ref().filter(|(began, _)| *began > asked) {
                return Err(error.clone());
            }
            let began = Instant::now();
            self.open_stream().await.inspect_err(|error| *failure = Some((began, error.clone())))
        };
        response_timeout(ANSWER_MAX, open).await.map_err(|_| {
            LockError::unreachable(format!(
                "the event stream has not begun within {ANSWER_MAX:?}: the sidecar hangs, or a proxy buffers the stream"
            ))
        })?
    }

    async fn open_stream(self: &Arc<Self>) -> Result<Arc<ClientStream>, LockError> {
        let (stream, read) = ClientStream::open(&self.pool.sidecar, random_id(), Arc::downgrade(self)).await?;
        // At the first renewal, the process may have no file left.
        if let Ok(for_renewals) = self.keeper_pool.connection().await {
            self.keeper_pool.keep(for_renewals);
        }
        let stream = locked(&self.state).stream.insert(Arc::new(stream)).clone();
        tokio::spawn(read);
        Ok(stream)
    }

    /// Replaces a stream that has ended, or whose id a sidecar does not know. The next renewal binds all claims to a new one.
    /// The address may lead to a new sidecar while the old one still has the stream, so it stays open for its claims.
    pub(crate) fn retire_stream(self: &Arc<Self>, client_id: &str) {
        let (mut state, soon) = (locked(&self.state), Instant::now() + RETRY);
        let Some(stream) = state.stream.take_if(|stream| stream.client_id == client_id) else { return };
        let holds = state.claims.values().filter(|claim| !claim.is_durable).map(|claim| claim.hold.clone());
        let (retired, session) = (RetiredStream::new(stream, holds), self.clone());
        self.keeper_thread.runtime.spawn(async move {
            retired.close_when_unused().await;
            drop(session); // its end would have closed the stream
        });
        // They may lead to the old sidecar.
        self.pool.close_idle();
        self.keeper_pool.close_idle();
        self.cleanup_pool.close_idle();
        state.abandoned.clear();
        for claim in state.claims.values_mut() {
            claim.renewal = claim.renewal.and(Some((soon, soon)));
        }
        self.wake.notify_one();
    }

    /// Listens for the end of a claim, which can overtake the answer with its grant.
    pub(crate) fn register(&self, hold: &Arc<Hold>, is_durable: bool) {
        let claim = KeptClaim { hold: hold.clone(), renewal: None, is_durable };
        locked(&self.state).claims.insert(hold.claim_id(), claim);
    }

    pub(crate) fn unregister(&self, claim_id: &str) {
        locked(&self.state).claims.remove(claim_id);
    }

    pub(crate) fn register_durable(&self, hold: &Arc<Hold>) {
        locked(&self.state).durable.entry(hold.claim_id()).or_default().push(hold.clone());
    }

    pub(crate) fn unregister_durable(&self, hold: &Arc<Hold>) {
        let durable = &mut locked(&self.state).durable;
        let Some(holds) = durable.get_mut(&hold.claim_id()) else { return };
        holds.retain(|other| !Arc::ptr_eq(other, hold));
        if holds.is_empty() {
            durable.remove(&hold.claim_id());
        }
    }

    /// What the app has of a claim, in this runtime.
    pub(crate) fn holds(&self, claim_id: &str) -> Vec<Arc<Hold>> {
        let state = locked(&self.state);
        let kept = state.claims.get(claim_id).map(|claim| &claim.hold);
        state.durable.get(claim_id).into_iter().flatten().chain(kept).cloned().collect()
    }

    /// The claims of all runtimes at this sidecar.
    pub(crate) fn all_holds(sidecar: &Sidecar) -> Vec<Arc<Hold>> {
        let mut holds = Vec::new();
        for session in locked(&SESSIONS).iter().filter_map(Weak::upgrade).filter(|it| it.pool.sidecar == *sidecar) {
            let state = locked(&session.state);
            holds.extend(state.claims.values().map(|it| &it.hold).chain(state.durable.values().flatten()).cloned());
        }
        holds
    }

    /// Starts to extend the deadline of a claim that was granted under `client_id`.
    pub(crate) fn keep(&self, hold: &Hold, client_id: Option<&str>) {
        let mut state = locked(&self.state);
        let is_bound = client_id == state.client_id();
        let Some(claim) = state.claims.get_mut(&hold.claim_id()) else { return };
        // A grant that the app has read late may not outlast the shortest pause.
        let can_wait = is_bound && hold.deadline() > Instant::now() + 3 * RETRY;
        let renewal = if can_wait { next_renewal(hold) } else { (Instant::now(), Instant::now()) };
        claim.renewal = Some(renewal);
        if renewal.1 < state.wakes_at {
            state.wakes_at = renewal.1;
            self.wake.notify_one();
        }
    }

    /// Can be repeated after a failure.
    pub(crate) async fn release(&self, hold: &Hold, is_async: bool) -> Result<(), LockError> {
        let loss = hold.leave();
        if hold.is_released() {
            return loss.map_or(Ok(()), Err);
        }
        self.unregister(&hold.claim_id());
        let (headers, patience) = match &loss {
            Some(_) => (PREFER_LOST, LOST_RELEASE_MAX),
            None if is_async => ("Prefer: respond-async\r\n", ANSWER_MAX),
            None => ("", ANSWER_MAX),
        };
        if let Some(locks) = hold.tokens_at_grant().filter(|_| loss.is_none()) {
            self.await_cancellations(Some(locks)).await;
        }
        let answer = self.delete(&self.pool, &hold.claim_id(), false, headers, patience).await;
        if is_gone(&answer) {
            hold.set_released();
        }
        loss.map_or(answer, Err)
    }

    /// A release that overtook a cancellation would give its lock to a caller that has gone.
    async fn await_cancellations(&self, locks: Option<&BTreeMap<String, u64>>) {
        let outcomes = locked(&self.state).stream.as_ref().and_then(|it| it.outcomes.clone());
        if let Some(cancellations) = outcomes.as_ref().and_then(|it| it.cancellations(locks)) {
            timeout(CANCELLATIONS_WAIT_MAX, cancellations).await.ok();
        }
    }

    /// Deletes a claim that waits. If that fails, its acquisition tries on when it is dropped.
    pub(crate) async fn withdraw(&self, claim_id: &str) {
        self.delete(&self.pool, claim_id, true, "", ANSWER_MAX).await.ok();
    }

    /// Releases in the background.
    pub(crate) fn discard(self: &Arc<Self>, hold: &Hold) {
        let (session, claim_id) = (self.clone(), hold.claim_id());
        self.unregister(&claim_id);
        let headers = if hold.loss().is_some() { PREFER_LOST } else { "" };
        self.runtime.spawn(async move { session.delete(&session.pool, &claim_id, false, headers, CLEANUP_MAX).await });
    }

    /// Ends a claim that the app never got, also while the app's runtime is blocked or shuts down. The keeper abandons a
    /// thousand waits with one renewal, and the `DELETE` frees a grant that has crossed it.
    pub(crate) fn cancel(self: &Arc<Self>, claim_id: Arc<str>) {
        let (session, call) = (self.clone(), self.keeper_thread.begin_call());
        self.unregister(&claim_id);
        self.wake.notify_one();
        self.keeper_thread.runtime.spawn(async move {
            let (_call, _permit) = (call, session.cleanups.acquire().await);
            session.delete(&session.cleanup_pool, &claim_id, true, "", CLEANUP_MAX).await
        });
    }

    /// Tries for some time, because the sidecar may be restarting. After a failure, the claim ends with its lease.
    async fn delete(
        &self,
        pool: &Arc<Pool>,
        claim_id: &str,
        is_unused: bool,
        headers: &'static str,
        patience: Duration,
    ) -> Result<(), LockError> {
        let query = match locked(&self.state).client_id() {
            _ if is_unused => "?unused=true".to_owned(),
            Some(client_id) => format!("?client={client_id}"),
            None => String::new(),
        };
        let mut failure = None;
        let attempts = async {
            loop {
                let target = format!("DELETE /v1/claims/{}{query}", segment(claim_id));
                match pool.release(target, headers).await {
                    Err(error) if error.is_worth_repeating() => {
                        failure = Some(error);
                        sleep(RETRY).await;
                    }
                    answer => return answer,
                }
            }
        };
        // Without its type, for the same reason as in `Acquisition::run`.
        let attempts: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(attempts);
        let answer = response_timeout(patience, attempts).await;
        let silent = || LockError::unreachable(format!("the sidecar has not answered within {patience:?}"));
        let answer = answer.unwrap_or_else(|_| Err(failure.unwrap_or_else(silent)));
        if !is_gone(&answer) {
            locked(&self.state).abandoned.push(claim_id.to_owned());
        }
        answer
    }

    /// Releases any claim, without the stream: if a `Lock` of this process has the claim, it must learn of the loss.
    pub(crate) async fn release_by_id(&self, claim_id: &str) -> Result<(), LockError> {
        self.await_cancellations(None).await;
        let (target, began) = (format!("DELETE /v1/claims/{}", segment(claim_id)), Instant::now());
        loop {
            match self.pool.release(target.clone(), "").await {
                Err(error) if error.is_worth_repeating() && began.elapsed() < ANSWER_MAX => sleep(RETRY).await,
                answer => return answer,
            }
        }
    }

    async fn run_keeper(self: Arc<Self>) {
        while !self.close_if_idle() {
            let due = locked(&self.state).take_due();
            let renewed = self.renew(due).await;
            if self.abandon().await.and(renewed).is_err() {
                sleep(RETRY).await; // the deadlines decide
            }
            let wakes_at = locked(&self.state).plan_wake();
            timeout_at(wakes_at.into(), self.wake.notified()).await.ok();
        }
    }

    fn close_if_idle(self: &Arc<Self>) -> bool {
        let mut sessions = locked(&SESSIONS);
        let is_idle = Arc::strong_count(self) == 1 && locked(&self.state).idle_at <= Instant::now();
        sessions.retain(|it| !is_idle || it.as_ptr() != Arc::as_ptr(self));
        is_idle
    }

    async fn abandon(self: &Arc<Self>) -> Result<(), LockError> {
        let (stream, mut ids) = {
            let mut state = locked(&self.state);
            (state.stream.clone(), std::mem::take(&mut state.abandoned))
        };
        let Some(stream) = stream else { return Ok(()) };
        let (given_up, count) = stream.outcomes.as_ref().map(|it| it.take_given_up()).unwrap_or_default();
        ids.extend(given_up);
        for batch in ids.chunks(RENEWAL_IDS_MAX) {
            if let Err(error) = self.send_renewal(&stream.client_id, &json!({ "abandon": batch })).await {
                locked(&self.state).abandoned.extend_from_slice(&ids);
                return Err(error);
            }
        }
        stream.outcomes.iter().for_each(|it| it.set_cancelled(count));
        Ok(())
    }

    async fn renew(self: &Arc<Self>, due: Vec<Arc<Hold>>) -> Result<(), LockError> {
        for batch in due.chunks(RENEWAL_IDS_MAX) {
            let stream = self.stream().await?;
            self.renew_together(&stream.client_id, batch).await?;
            let mut state = locked(&self.state);
            // If the stream has broken meanwhile, the claims stay due.
            if state.client_id() == Some(&stream.client_id) {
                state.reschedule(batch);
            }
        }
        Ok(())
    }

    async fn renew_together(self: &Arc<Self>, client_id: &str, holds: &[Arc<Hold>]) -> Result<(), LockError> {
        let ids: Vec<String> = holds.iter().map(|hold| hold.claim_id().to_string()).collect();
        let asked = Instant::now();
        let answer = self.send_renewal(client_id, &json!({ "claims": ids })).await?;
        for (hold, id) in holds.iter().zip(&ids) {
            match answer["ended"][id].as_str() {
                Some(reason) => hold.lose(reason),
                None => hold.extend(asked, &answer["safe_for_ms"][id]),
            }
        }
        Ok(())
    }

    async fn send_renewal(self: &Arc<Self>, client_id: &str, body: &Value) -> Result<Value, LockError> {
        let answer = self.keeper_pool.request(&format!("POST /v1/clients/{client_id}/renew"), Some(body)).await;
        if answer.as_ref().is_err_and(LockError::is_not_found) {
            self.retire_stream(client_id);
        }
        answer
    }
}

impl Listener for Weak<Session> {
    fn claim_ended(&self, claim_id: &str, reason: &str) {
        let Some(session) = self.upgrade() else { return };
        // Stays locked, or the hold could stand for another claim by the time it is lost.
        let mut state = locked(&session.state);
        state.claims.remove(claim_id).inspect(|claim| claim.hold.lose(reason));
    }

    fn stream_ended(&self, client_id: &str) {
        self.upgrade().inspect(|session| session.retire_stream(client_id));
    }

    fn stream_broke(&self) {
        let Some(session) = self.upgrade().filter(|it| !test_servers::has_ended(&it.pool.sidecar.url)) else { return };
        let text =
            format!("the event stream from {} broke; locks and waits go on with a new one", session.pool.sidecar.url);
        // The app's logger may block, so it does not run on the keeper's thread.
        session.runtime.spawn(async move { BROKEN_STREAM.warn(format_args!("{text}")) });
    }
}

impl State {
    fn client_id(&self) -> Option<&str> {
        Some(&self.stream.as_ref()?.client_id)
    }

    /// Abandons the claims that are lost, and returns those to renew, the most urgent first.
    fn take_due(&mut self) -> Vec<Arc<Hold>> {
        let (now, mut due) = (Instant::now(), Vec::new());
        self.claims.retain(|id, claim| {
            let is_lost = claim.hold.loss().is_some();
            if is_lost {
                self.abandoned.push(id.to_string());
            } else if claim.renewal.is_some_and(|(from, _)| from <= now) {
                due.push(claim.hold.clone());
            }
            !is_lost
        });
        due.sort_by_cached_key(|hold| hold.deadline());
        due
    }

    fn reschedule(&mut self, holds: &[Arc<Hold>]) {
        for hold in holds {
            if let Some(claim) = self.claims.get_mut(&hold.claim_id()) {
                claim.renewal = Some(next_renewal(hold));
            }
        }
    }

    fn plan_wake(&mut self) -> Instant {
        let due = self.claims.values().filter_map(|claim| Some(claim.renewal?.1));
        self.wakes_at = due.fold(Instant::now() + SLEEP_MAX, Instant::min);
        self.wakes_at
    }
}

/// After a third of the remaining time, so that two more attempts fit in.
fn next_renewal(hold: &Hold) -> (Instant, Instant) {
    let now = Instant::now();
    let pause = (hold.deadline().saturating_duration_since(now) / 3).max(RETRY);
    (now + pause / 2, now + pause)
}

fn is_gone(release: &Result<(), LockError>) -> bool {
    !release.as_ref().is_err_and(|error| error.reason.is_none())
}

/// The id of a durable claim is a secret, so the bits come from the operating system.
pub(crate) fn random_id() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the operating system has random numbers");
    format!("{:032x}", u128::from_ne_bytes(bytes))
}
