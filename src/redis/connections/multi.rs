//! What a connection collects for `EXEC`: watched keys and queued commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::commands::key_commands::Keyless;
use crate::keys::keyspace::Caller;
use crate::keys::known_key::KnownKeys;
use crate::lua::script_cache::Script;
use crate::pipeline::ticket::Ticket;
use crate::protocol::reply::Reply;
use crate::transactions::executor::{Abort, Executor};
use crate::transactions::step::Step;
use sidelock_config::limits::REDIS_ARGUMENTS_MAX;
use sidelock_table::durable::key_view::KEYS_MAX;
use sidelock_table::id::LockName;

/// The commands since `MULTI`.
#[derive(Debug, Default)]
pub struct Queue {
    pub steps: Vec<Step>,
    /// Arguments of all steps.
    size: usize,
    /// Their memory, with that of their scripts.
    pub bytes: usize,
    /// One of the commands was invalid, so none will run.
    pub has_failed: bool,
}

impl Queue {
    /// Adds the step of a request with `size` arguments in `bytes` of memory.
    pub fn push(&mut self, step: Step, size: usize, bytes: usize) -> Result<Reply, Reply> {
        self.size += size;
        if self.size > REDIS_ARGUMENTS_MAX {
            (self.steps, self.bytes, self.has_failed) = (Vec::new(), 0, true);
            return Err(Reply::error("the transaction has too many arguments"));
        }
        self.bytes += match &step {
            Step::Script { script, .. } => bytes + script.text.len(),
            _ => bytes,
        };
        self.steps.push(step);
        Ok(Reply::status("QUEUED"))
    }

    /// A script that an earlier command of the transaction will load.
    pub fn loaded_script(&self, sha1: &[u8]) -> Option<Arc<Script>> {
        self.steps.iter().find_map(|step| match step {
            Step::Deferred(Keyless::Script, request)
                if request[1].eq_ignore_ascii_case(b"LOAD") =>
            {
                let script = Script::new(request.get(2)?.clone());
                sha1.eq_ignore_ascii_case(script.sha1.as_bytes())
                    .then_some(script)
            }
            _ => None,
        })
    }
}

/// The keys that a connection watches. `EXEC` can arrive before the cluster has replied to `WATCH`.
#[derive(Debug, Default)]
pub struct Watched {
    locks: BTreeSet<LockName>,
    /// The client has read their values since it began to watch them.
    compared: BTreeSet<LockName>,
    states: WatchedStates,
}

/// The watched keys as the cluster has first reported them.
#[derive(Debug, Clone, Default)]
pub struct WatchedStates(Arc<Mutex<KnownKeys>>);

impl WatchedStates {
    pub fn record(&self, keys: KnownKeys) {
        let mut states = self.lock();
        for (lock, key) in keys {
            states.entry(lock).or_insert(key);
        }
    }

    fn lock(&self) -> MutexGuard<'_, KnownKeys> {
        self.0.lock()
    }
}

impl Watched {
    pub fn locks(&self) -> impl Iterator<Item = &LockName> {
        self.locks.iter()
    }

    pub fn memory_bytes(&self) -> usize {
        let states = self.states.lock();
        let sizes = states.iter().map(|(lock, key)| key.memory_bytes(lock));
        sizes.sum()
    }

    /// The caller reads the keys, and records their states.
    pub fn add(&mut self, locks: &[LockName]) -> Result<WatchedStates, Reply> {
        let new = locks.iter().filter(|lock| !self.locks.contains(*lock));
        if self.locks.len() + new.count() > KEYS_MAX {
            let text = format_args!("a client can watch at most {KEYS_MAX} keys");
            return Err(Reply::error(text));
        }
        self.locks.extend(locks.iter().cloned());
        Ok(self.states.clone())
    }

    /// The client reads the values of these keys.
    pub fn record_read(&mut self, locks: &[LockName]) {
        let watched = locks.iter().filter(|lock| self.locks.contains(*lock));
        self.compared.extend(watched.cloned());
    }

    /// Runs the steps if no watched key has changed.
    pub async fn execute(
        self,
        executor: &Executor,
        caller: &Caller,
        ticket: &Ticket,
        steps: &Arc<[Step]>,
    ) -> Result<Vec<Reply>, Abort> {
        for lock in &self.locks {
            ticket.await_key(lock).await;
        }
        let states = std::mem::take(&mut *self.states.lock());
        // A `WATCH` has failed, so nobody knows whether its keys have changed.
        if states.len() < self.locks.len() {
            return Err(Abort::WatchedChanged);
        }
        let caller = Caller {
            compared: Some(Arc::new(self.compared)),
            ..caller.clone()
        };
        executor.run(&caller, ticket, steps, &states).await
    }
}
