//! What to claim.

use std::time::Duration;

use serde_json::{json, Map, Value};

/// For [`Request::wait`]: no time limit, unless a policy sets one.
pub const FOREVER: Duration = Duration::MAX;

/// How a lock is shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// One holder.
    Exclusive,
    /// Any number of holders, but none that is exclusive.
    Shared,
    /// Holders share `limit` permits, and this one takes `permits` of them.
    #[allow(missing_docs)]
    Semaphore { permits: u32, limit: u32 },
}

/// What to claim, and how. The name of a lock becomes a request for it.
#[derive(Debug, Clone)]
pub struct Request {
    pub(crate) body: Map<String, Value>,
    pub(crate) is_reentrant: bool,
    pub(crate) is_async_release: bool,
    pub(crate) is_candidate: bool,
}

impl Request {
    pub(crate) fn empty() -> Self {
        Self { body: Map::new(), is_reentrant: false, is_async_release: false, is_candidate: false }
    }

    /// One lock.
    pub fn new(lock: impl Into<String>) -> Self {
        Self::empty().field("lock", lock.into())
    }

    /// Several locks: all or nothing.
    pub fn all<'a>(locks: impl IntoIterator<Item = &'a str>) -> Self {
        let locks: Value = locks.into_iter().map(|name| json!({ "name": name })).collect();
        Self::empty().field("locks", locks)
    }

    /// How long to wait for the lock, or [`FOREVER`]. Without it, the client tries once.
    pub fn wait(self, time: Duration) -> Self {
        self.field("wait_ms", millis(time))
    }

    /// For how long the lock outlives a broken connection, such as a restart of the sidecar. A durable lock ends so long
    /// after its last renewal. Without it: the default of the lock's policy, or 10 s.
    ///
    /// A long time does not let your work survive a long pause of the process: unless the lock is durable, its deadline is also
    /// limited by the sidecar's `--session-ttl`, by default 10 s.
    pub fn ttl(self, time: Duration) -> Self {
        self.field("ttl_ms", millis(time))
    }

    /// Exclusive without it.
    pub fn mode(self, mode: Mode) -> Self {
        match mode {
            Mode::Exclusive => self.field("mode", "exclusive"),
            Mode::Shared => self.field("mode", "shared"),
            Mode::Semaphore { permits, limit } => self.field("permits", permits).field("limit", limit),
        }
    }

    /// The sequential party that this claim belongs to. Deadlocks are found between owners.
    pub fn owner(self, owner: &str) -> Self {
        self.field("owner", owner)
    }

    /// What others can read while you hold the lock, such as the address of a leader.
    pub fn value(self, value: &str) -> Self {
        self.field("value", value)
    }

    /// From 0 to 9. Among the claims that wait, a higher one goes first.
    pub fn priority(self, priority: u8) -> Self {
        self.field("priority", priority)
    }

    /// For how long the lock stays closed, even if you release it earlier.
    pub fn min_hold(self, time: Duration) -> Self {
        self.field("min_hold_ms", millis(time))
    }

    /// The longest time that you hold the lock, from 500 ms to 30 days. Then the lock is lost, however long your work runs.
    /// If a policy sets a shorter time, that one counts. A sidecar of an earlier release answers `invalid-request`.
    pub fn max_hold(self, time: Duration) -> Self {
        self.field("max_hold_ms", millis(time))
    }

    /// The lock outlives this process and its sidecar. It ends with [`crate::Lock::release`], or if nobody renews it in time.
    pub fn durable(self) -> Self {
        self.field("durable", true)
    }

    /// For [`crate::Client::with_lock`]: inside a re-entrant block for the same locks and modes, use the claim of that block.
    /// Another task, or a request that states another owner, waits like any other.
    /// A durable lock belongs to no block, and cannot be re-entrant.
    pub fn reentrant(self) -> Self {
        Self { is_reentrant: true, ..self }
    }

    /// The release does not wait for the cluster. Another pod may find the lock held just afterwards, and the release reports
    /// only a loss that the sidecar knows of. The release of a durable lock always waits.
    pub fn async_release(self) -> Self {
        Self { is_async_release: true, ..self }
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.body.get("durable") == Some(&Value::Bool(true))
    }

    /// The locks with their modes, in a form that does not depend on how they were stated.
    pub(crate) fn locks(&self) -> Vec<String> {
        let describe = |name: &str, lock: &Map<String, Value>| {
            let field = |name: &str| lock.get(name).unwrap_or(&Value::Null);
            let permits = field("permits").as_u64().unwrap_or(1);
            format!("{} {} {permits}/{}", field(name), field("mode") == "shared", field("limit"))
        };
        let mut locks = match self.body.get("locks").and_then(Value::as_array) {
            Some(locks) => locks.iter().filter_map(Value::as_object).map(|lock| describe("name", lock)).collect(),
            None => vec![describe("lock", &self.body)],
        };
        locks.sort();
        locks
    }

    /// Any other field of the API, by its name there: `metadata`, or `locks` with a mode for each.
    pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.body.insert(name.into(), value.into());
        self
    }
}

impl<T: Into<String>> From<T> for Request {
    fn from(lock: T) -> Self {
        Self::new(lock)
    }
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
