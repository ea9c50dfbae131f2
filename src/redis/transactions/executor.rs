//! Runs commands on a copy of the keys, and sends the difference to the cluster. If the copy was outdated, they run again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::outcome::{Sent, share_outcome, shared_outcome};
use super::step::{Step, named_locks, run_steps};
use crate::connections::caller::FinishedUnlocks;
use crate::keys::keyspace::{Caller, Keyspace, KnownKey};
use crate::keys::known_key::KnownKeys;
use crate::keys::remembered_keys::RememberedKeys;
use crate::libraries::redlock;
use crate::lua::interpreter::Budget;
use crate::lua::script_cache::ScriptCache;
use crate::pipeline::ticket::Ticket;
use crate::protocol::reply::Reply;
use crate::reports::refusals::{Refusal, RefusalReports};
use crate::reports::spans::{self, TakeSpan};
use crate::waiting::watchers::Watchers;
use sidelock_config::limits::REDIS_BLOCKED_CLIENTS_MAX;
use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_platform::memory_budget::{MemoryUse, Reservation};
use sidelock_sidecar::outage::OutageKind;
use sidelock_sidecar::service::{ClaimError, LockContention, Sidecar, TraceContext, Unavailable};
use sidelock_table::command::{Compare, Transaction};
use sidelock_table::durable::key_view::{KeyView, KeysReply};
use sidelock_table::id::{LockName, Revision, SessionId};
use sidelock_telemetry::metrics::sidecar_metrics::DecisionOutcome;
use sidelock_views::problem::Problem;

/// How often commands run again because others were quicker. Each time, somebody else has succeeded.
const ATTEMPTS_MAX: usize = 100;
/// How often a script runs again after the cluster has refused a lease. The second run knows the limits, unless one of them
/// is reached just then.
const REFUSED_LEASES_MAX: usize = 2;
/// The time that a command has for all its transactions. Most client libraries wait 3 s for a reply.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// A cluster that reports itself as slow gets this much more time, which makes two fsyncs of 2 s and a reserve. An early error would
/// fail also the clients that wait longer.
const SLOW_CLUSTER_EXTENSION: Duration = Duration::from_secs(3);
/// Only larger replies need room in the memory budget. Those of renewals and releases are smaller.
const SMALL_REPLY_BYTES: usize = 8 * 1_024;
/// When to try again if the cluster has not answered.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// When a command of a pipeline looks again whether the sidecar has room for it.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);

/// Why nothing was done.
#[derive(Debug)]
pub enum Abort {
    /// A key that the client watches has changed.
    WatchedChanged,
    Failed(Reply),
}

/// What all connections share.
pub struct Executor {
    pub sidecar: Arc<dyn Sidecar>,
    pub watchers: Arc<Watchers>,
    pub blocked_clients: Arc<Semaphore>,
    pub finished_unlocks: Arc<FinishedUnlocks>,
    pub refusals: RefusalReports,
    scripts: Mutex<ScriptCache>,
    known: Mutex<RememberedKeys>,
    /// One long script runs at a time, so that the others cannot use up the processors.
    long_scripts: Semaphore,
}

impl Executor {
    pub fn new(sidecar: Arc<dyn Sidecar>) -> Self {
        Self {
            watchers: Arc::new(Watchers::new(sidecar.clone())),
            blocked_clients: Arc::new(Semaphore::new(REDIS_BLOCKED_CLIENTS_MAX)),
            finished_unlocks: Arc::default(),
            refusals: RefusalReports::new(sidecar.clone()),
            known: Mutex::new(RememberedKeys::new(sidecar.memory_budget())),
            sidecar,
            scripts: Mutex::default(),
            long_scripts: Semaphore::new(1),
        }
    }

    /// Runs a step outside of `MULTI`.
    pub async fn run_one(
        &self,
        caller: &Caller,
        ticket: &Ticket,
        step: Step,
    ) -> Result<Reply, Reply> {
        let Some(renewals) = step.split_renewals() else {
            return self.run_whole(caller, ticket, step).await;
        };
        let runs = renewals
            .into_iter()
            .map(|step| self.run_whole(caller, ticket, step));
        let mut results = Vec::new();
        for reply in join_all(runs).await {
            match reply? {
                Reply::Array(result) => results.extend(result),
                error => return Err(error),
            }
        }
        Ok(Reply::Array(results))
    }

    async fn run_whole(
        &self,
        caller: &Caller,
        ticket: &Ticket,
        step: Step,
    ) -> Result<Reply, Reply> {
        match self
            .run(caller, ticket, &Arc::from([step]), &KnownKeys::new())
            .await
        {
            Ok(mut replies) => Ok(replies.remove(0)),
            Err(Abort::Failed(error)) => Err(error),
            Err(Abort::WatchedChanged) => Ok(Reply::Null),
        }
    }

    /// Runs all steps at once. Nothing that others do comes in between.
    ///
    /// # Errors
    /// See [`Abort`].
    pub async fn run(
        &self,
        caller: &Caller,
        ticket: &Ticket,
        steps: &Arc<[Step]>,
        watched: &KnownKeys,
    ) -> Result<Vec<Reply>, Abort> {
        let locks = named_locks(caller, steps);
        for lock in &locks {
            ticket.await_key(lock).await;
        }
        let mut known = self.recall(ticket, locks);
        known.extend(watched.clone());
        // Whether the watched keys have certainly not changed before the last run.
        let mut are_watched_current = watched.is_empty();
        let has_script = steps.iter().any(Step::is_script);
        let (mut refusals, mut must_read) = (0, false);
        for _ in 0..ATTEMPTS_MAX {
            let copy = Keyspace::new(Arc::new(known.clone()), caller.clone(), BootClock.now());
            let (keyspace, replies) = self.run_on_copy(copy, steps, watched).await?;
            let _memory = self.reserve_large(&replies)?;
            let mut transaction = keyspace.transaction(rand::random());
            let lost = keyspace.lost_keys();
            must_read |= keyspace.needs_refresh() || contradicts_watched(&transaction, watched);
            if must_read {
                transaction.changes.clear();
            } else if !lost.is_empty() {
                known.extend(lost);
                continue;
            }
            let is_read = transaction.changes.is_empty();
            if is_read && !must_read && keyspace.is_fresh() && are_watched_current {
                self.record_refusals(&keyspace, caller, steps);
                caller.record_outcome(false);
                return Ok(replies);
            }
            compare_watched(&mut transaction, watched);
            let sent = match shared_outcome(ticket, &transaction) {
                Some(sent) => sent,
                None => self.send(caller, ticket, transaction).await?,
            };
            match sent {
                Sent::Applied(tokens) if keyspace.awaited_tokens().count() > 0 => {
                    return self
                        .reply_with_tokens(&keyspace, tokens, caller, steps, watched)
                        .await;
                }
                Sent::Applied(_) => {
                    for id in keyspace.unlock_ids() {
                        self.finished_unlocks.insert(id.clone(), ());
                    }
                    return Ok(replies);
                }
                Sent::LockUnavailable(lock) => {
                    let mut key = keyspace.assumed(&lock);
                    key.refuse_take();
                    known.insert(lock, key);
                }
                Sent::Invalid(_) if has_script && refusals < REFUSED_LEASES_MAX => {
                    refusals += 1;
                    must_read = true;
                }
                Sent::Invalid(error) => return Err(Abort::Failed(error)),
                Sent::Keys(keys, since) => {
                    for key in keys {
                        let before = watched.get(&key.lock);
                        if before.is_some_and(|before| {
                            before.version != key.version || before.newest_token < key.newest_token
                        }) {
                            return Err(Abort::WatchedChanged);
                        }
                        known.insert(key.lock.clone(), KnownKey::new(key, since));
                    }
                    are_watched_current = true;
                    must_read = false;
                }
            }
        }
        let text = "other clients change these keys all the time: try again";
        Err(Abort::Failed(Reply::Error(format!("TRYAGAIN {text}"))))
    }

    /// Replies wait for the commit, and a short script can return megabytes. A refusal comes before any effect.
    fn reserve_large(&self, replies: &[Reply]) -> Result<Option<Reservation>, Abort> {
        let bytes: usize = replies.iter().map(Reply::memory_bytes).sum();
        let budget = self.sidecar.memory_budget();
        let reserved = (bytes > SMALL_REPLY_BYTES).then(|| budget.reserve(MemoryUse::Redis, bytes));
        let refusal = |full| Abort::Failed(error_reply(Unavailable::MemoryFull(full).into()));
        reserved.transpose().map_err(refusal)
    }

    /// For a run that has changed nothing. A script counts as refused if it has found a holder that its arguments do not name.
    fn record_refusals(&self, keyspace: &Keyspace, caller: &Caller, steps: &[Step]) {
        let is_other = |holder: &[u8]| {
            steps.iter().any(|step| match step {
                Step::Script { arguments, .. } => arguments.iter().all(|it| it[..] != *holder),
                _ => false,
            })
        };
        let mut was_refused = keyspace.was_refused();
        for (lock, key) in keyspace.existing_keys() {
            if keyspace.was_refused() || key.value.as_ref().is_some_and(|it| is_other(it.holder()))
            {
                was_refused = true;
                let token = key.before.holder.as_ref().map_or(0, |it| it.token.get());
                self.sidecar
                    .record_refused_key(lock, caller.new_claim_info(), token);
                self.watchers.record_refusal(lock);
            }
        }
        if was_refused {
            self.record(DecisionOutcome::Refused);
        }
        if let [step] = steps
            && let Some(lock) = redlock::competes_with_itself(keyspace, step)
        {
            let command = if step.is_script() { "EVAL" } else { "SET" };
            self.refusals
                .report(Refusal::OwnValue, command, caller.label(), lock.as_str());
        }
    }

    /// A token is known only after the commit. So the steps run once more on the old copy, for their replies.
    async fn reply_with_tokens(
        &self,
        applied: &Keyspace,
        tokens: BTreeMap<LockName, u64>,
        caller: &Caller,
        steps: &Arc<[Step]>,
        watched: &KnownKeys,
    ) -> Result<Vec<Reply>, Abort> {
        if !applied
            .awaited_tokens()
            .all(|lock| tokens.contains_key(lock))
        {
            return Err(Abort::Failed(Reply::error(
                "the lock has ended before its token was known",
            )));
        }
        let copy = applied.with_tokens(caller.clone(), tokens);
        let (keyspace, replies) = self.run_on_copy(copy, steps, watched).await?;
        match keyspace.has_changes_of(applied) {
            true => Ok(replies),
            false => Err(Abort::Failed(Reply::error(
                "the changes of a script must not depend on a new token: they were applied with a wrong one",
            ))),
        }
    }

    /// Sends what one run of the commands has read and changed.
    async fn send(
        &self,
        caller: &Caller,
        ticket: &Ticket,
        transaction: Transaction,
    ) -> Result<Sent, Abort> {
        let is_read = transaction.changes.is_empty();
        let takes_keys = transaction.takes().next().is_some();
        let renews_or_releases = spans::renews_or_releases(&transaction);
        let leases = transaction.leases();
        let span = TakeSpan::begin(caller, &transaction);
        let trace = span.as_ref().map(|span| span.context.clone());
        let result = self
            .transact(ticket, transaction, trace.unwrap_or_default())
            .await;
        if let Some(span) = span {
            span.finish(&result);
        }
        match result {
            Ok(reply) if !reply.is_applied || is_read => {
                Ok(Sent::Keys(reply.keys, BootClock.now()))
            }
            Ok(reply) => {
                let tokens = reply.keys.iter().filter_map(|key| {
                    let holder = key.holder.as_ref()?;
                    let is_own = leases.iter().any(|(id, _)| holder.id.as_ref() == Some(id));
                    is_own.then(|| (key.lock.clone(), holder.token.get()))
                });
                let tokens = tokens.collect();
                self.remember(reply.keys);
                caller.own_claims.record(leases);
                caller.record_outcome(renews_or_releases);
                if takes_keys {
                    self.record(DecisionOutcome::Granted);
                    self.sidecar.metrics().record_grant();
                }
                Ok(Sent::Applied(tokens))
            }
            Err(
                ClaimError::Held(LockContention { lock, .. })
                | ClaimError::LockDelay { lock, .. }
                | ClaimError::Closed { lock, .. },
            ) => Ok(Sent::LockUnavailable(lock)),
            Err(error @ ClaimError::Invalid(_)) if !takes_keys => {
                Ok(Sent::Invalid(error_reply(error)))
            }
            Err(error) => {
                if takes_keys {
                    self.record(DecisionOutcome::Failed);
                }
                Err(Abort::Failed(error_reply(error)))
            }
        }
    }

    /// Reads keys, for `WATCH`.
    pub async fn read(&self, ticket: &Ticket, names: Vec<LockName>) -> Result<KnownKeys, Reply> {
        let version = Revision(0);
        let compares = names.into_iter().map(|lock| Compare::new(lock, version));
        let transaction = Transaction {
            session: SessionId(0),
            attempt: 0,
            compares: compares.collect(),
            changes: Vec::new(),
        };
        let reply = self
            .transact(ticket, transaction, TraceContext::default())
            .await
            .map_err(error_reply)?;
        let now = BootClock.now();
        let keys = reply.keys.into_iter();
        let keys = keys.map(|key| (key.lock.clone(), KnownKey::remembered(key, now)));
        Ok(keys.collect())
    }

    /// Sends a transaction in its turn, unless the time of its command is over.
    async fn transact(
        &self,
        ticket: &Ticket,
        transaction: Transaction,
        trace: TraceContext,
    ) -> Result<KeysReply, ClaimError> {
        let mark = ticket.await_send(&transaction).await;
        let send = async {
            loop {
                match self
                    .sidecar
                    .transact(transaction.clone(), trace.clone())
                    .await
                {
                    // Nothing was sent. The connection's own commands may have used up the sidecar's limit.
                    Err(ClaimError::Unavailable(Unavailable::Overloaded { .. }))
                        if ticket.is_pipelined() =>
                    {
                        sleep(OVERLOAD_PAUSE).await;
                    }
                    result => return result,
                }
            }
        };
        let mut send = std::pin::pin!(send);
        let mut may_have_effect = false;
        while let Some(left) = self.time_left(ticket) {
            if let Ok(result) = timeout(left, &mut send).await {
                share_outcome(ticket, mark, &transaction, &result);
                ticket.set_answered(!matches!(result, Err(ClaimError::Unavailable(_))));
                return result;
            }
            may_have_effect = !transaction.changes.is_empty();
        }
        ticket.set_answered(false);
        let error = self.timeout_error();
        Err(match may_have_effect {
            true => error.with_unknown_outcome(None).into(),
            false => error.into(),
        })
    }

    /// Runs `SCAN` or `KEYS` after all earlier commands, unless their failures have used up its time.
    pub async fn list(
        &self,
        ticket: &Ticket,
        listing: impl Future<Output = Result<Reply, Reply>>,
    ) -> Result<Reply, Reply> {
        ticket.await_all().await;
        if self.time_left(ticket).is_none() {
            return Err(error_reply(self.timeout_error().into()));
        }
        listing.await.inspect(|_| ticket.set_answered(true))
    }

    fn timeout_error(&self) -> Unavailable {
        let retry_after = RETRY_INTERVAL;
        match self.sidecar.mode_view().outage {
            Some(cause) => Unavailable::Outage { cause, retry_after },
            // The cluster answers other requests.
            None => Unavailable::Overloaded { retry_after },
        }
    }

    /// The time until a command's deadline, or until the end of its extension. `None` once that is over.
    fn time_left(&self, ticket: &Ticket) -> Option<Duration> {
        let deadline = ticket.waits_since() + ANSWER_TIMEOUT;
        let until = |end: Instant| Some(end.since(BootClock.now())).filter(|it| !it.is_zero());
        until(deadline).or_else(|| {
            let outage = self.sidecar.mode_view().outage?;
            until(deadline + SLOW_CLUSTER_EXTENSION).filter(|_| outage.kind() == OutageKind::Slow)
        })
    }

    async fn run_on_copy(
        &self,
        keyspace: Keyspace,
        steps: &Arc<[Step]>,
        watched: &KnownKeys,
    ) -> Result<(Keyspace, Vec<Reply>), Abort> {
        if let Ok(done) = run_steps(keyspace.clone(), steps, watched, Budget::Small) {
            return Ok(done);
        }

        let stopping = |_| Abort::Failed(Reply::error("the sidecar is stopping"));
        let permit = self.long_scripts.acquire().await.map_err(stopping)?;
        let (steps, watched) = (steps.clone(), watched.clone());
        let run = move || run_steps(keyspace, &steps, &watched, Budget::Large);
        let done = tokio::task::spawn_blocking(run).await;
        drop(permit);
        let done = done.map_err(|error| Abort::Failed(Reply::error(error)))?;
        done.map_err(|error| Abort::Failed(Reply::error(error)))
    }

    /// A guess at the keys. If an earlier command has just found a holder, a try begins with a read, which waits for no disk.
    fn recall(&self, ticket: &Ticket, locks: Vec<LockName>) -> KnownKeys {
        let known = locks.into_iter().filter_map(|lock| {
            let key = match ticket.last_state(&lock) {
                Some((view, since)) => KnownKey::remembered(view, since),
                None => self.known.lock().get(&lock)?.clone(),
            };
            Some((lock, key))
        });
        known.collect()
    }

    fn remember(&self, keys: Vec<KeyView>) {
        self.known.lock().record(keys, BootClock.now());
    }

    fn record(&self, outcome: DecisionOutcome) {
        self.sidecar.metrics().record_decision(outcome);
    }

    pub fn scripts(&self) -> MutexGuard<'_, ScriptCache> {
        self.scripts.lock()
    }
}

/// A run takes a key for absent once its lease is over. If the client watches the key, that is a change.
fn contradicts_watched(transaction: &Transaction, watched: &KnownKeys) -> bool {
    let mut compares = transaction.compares.iter();
    compares.any(|it| {
        watched
            .get(&it.lock)
            .is_some_and(|key| key.version != it.version)
    })
}

/// The watched keys must not change, whether or not the commands use them.
fn compare_watched(transaction: &mut Transaction, watched: &KnownKeys) {
    for (lock, key) in watched {
        let newest_token = Some(key.newest_token);
        match transaction.compares.iter_mut().find(|it| it.lock == *lock) {
            Some(compare) => compare.newest_token = newest_token,
            None => transaction.compares.push(Compare {
                lock: lock.clone(),
                version: key.version,
                newest_token,
            }),
        }
    }
}

/// Most clients give up at once on a word that they do not know.
pub fn error_reply(error: ClaimError) -> Reply {
    let word = match &error {
        ClaimError::Unavailable(Unavailable::Draining) => "ERR",
        ClaimError::Unavailable(Unavailable::Forbidden(_)) | ClaimError::Denied { .. } => "NOPERM",
        // Clients may repeat the call, so this is only for requests without any effect.
        ClaimError::Unavailable(Unavailable::Moved { .. }) => "TRYAGAIN",
        ClaimError::Unavailable(Unavailable::MemoryFull(_)) | ClaimError::TableFull { .. } => "OOM",
        ClaimError::Unavailable(_) => "NOQUORUM",
        ClaimError::SpansClusters(_) => "CROSSSLOT",
        _ => "ERR",
    };
    Reply::Error(format!("{word} {}", Problem::from(error).detail()))
}
