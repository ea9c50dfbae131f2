//! A copy of the keys that one command, script or transaction uses. It runs on the copy; then the difference is sent to the
//! cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

pub use super::known_key::KnownKey;
use super::known_key::Restriction;
use super::used_key::{UsedKey, value_of};
use super::value::Value;
pub use crate::connections::caller::{Caller, OwnClaims};
use crate::lua::script_cache::sha1_hex;
use crate::protocol::reply::Reply;
use crate::reports::refusals::{OVERWRITE, VALUE_TOO_LARGE};
use sidelock_config::limits::VALUE_BYTES_MAX;
use sidelock_platform::clock::{Instant, unix_nanos};
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::command::{Acquire, Change, Compare, Take, Transaction};
use sidelock_table::durable::key_view::{KEYS_MAX, LONGEST_TTL_MS};
use sidelock_table::id::{LockName, SessionId};

/// The keys, by the names of their locks.
#[derive(Debug, Clone, Default)]
pub struct Keyspace {
    known: Arc<BTreeMap<LockName, KnownKey>>,
    used: BTreeMap<LockName, UsedKey>,
    caller: Caller,
    now: Instant,
    was_refused: bool,
    is_in_script: bool,
    /// Whether the running script may only read.
    pub(crate) is_read_only: bool,
    /// Whether a command has read the TTL of a key that may be outdated.
    needs_refresh: bool,
    /// The time of day at `now`, for commands that state when a key ends.
    unix_ms: i64,
    /// The keys that the running script has declared.
    script_keys: Vec<Bytes>,
    /// The tokens after the commit, in the run that only makes the replies.
    granted_tokens: BTreeMap<LockName, u64>,
    /// Entries for [`Caller::finished_unlocks`], once the changes are applied.
    unlock_ids: Vec<String>,
}

/// When [`Keyspace::set`] sets a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// Always, except that nobody can steal a lock.
    None,
    Absent,
    Present,
    /// The key has this value.
    Equals(Bytes),
}

type KeyResult<T> = Result<T, Reply>;

impl Keyspace {
    pub fn new(known: Arc<BTreeMap<LockName, KnownKey>>, caller: Caller, now: Instant) -> Self {
        Self {
            known,
            caller,
            now,
            unix_ms: (unix_nanos() / 1_000_000).cast_signed(),
            ..Self::default()
        }
    }

    /// The same copy before any command, with the tokens that the cluster has granted.
    pub(crate) fn with_tokens(
        &self,
        caller: Caller,
        granted_tokens: BTreeMap<LockName, u64>,
    ) -> Self {
        Self {
            unix_ms: self.unix_ms,
            granted_tokens,
            ..Self::new(self.known.clone(), caller, self.now)
        }
    }

    pub(crate) fn unix_ms(&self) -> i64 {
        self.unix_ms
    }

    pub(crate) fn script_keys(&self) -> &[Bytes] {
        &self.script_keys
    }

    /// Runs a script. As in Redis, an error undoes nothing, unless Sidelock has refused a part of the script: a library that
    /// does not work must hold nothing.
    pub(crate) fn run_script(
        &mut self,
        keys: &[Bytes],
        script: impl FnOnce(&mut Self) -> Reply,
    ) -> Reply {
        let prefix = self.caller.prefix.clone();
        self.script_keys = keys.to_vec();
        let result = self.all_or_nothing(|keyspace| {
            let reply = script(keyspace);
            let checked = keyspace
                .used
                .values()
                .try_for_each(|key| key.check_is_lock(keyspace.unix_ms));
            match checked {
                _ if reply.is_unsupported() => Err(reply),
                Err(_) if matches!(reply, Reply::Error(_)) => Err(reply),
                checked => checked.map(|()| reply),
            }
        });
        self.used.values_mut().for_each(|key| key.is_edited = false);
        self.script_keys.clear();
        self.caller.prefix = prefix;
        result.unwrap_or_else(|error| error)
    }

    /// Whether a client could not take a lock because it is held.
    pub fn was_refused(&self) -> bool {
        self.was_refused
    }

    /// The keys that a script could not renew. Scripts of libraries ignore the result of `PEXPIRE`, and report success. An
    /// error would not do either: one script may renew many locks. So the run must be repeated with these keys.
    pub fn lost_keys(&self) -> Vec<(LockName, KnownKey)> {
        let lost = self.used.iter().filter(|(_, key)| key.is_lost);
        let restricted = |key: &UsedKey| KnownKey {
            restriction: Some(Restriction::NoUse),
            ..key.before.clone()
        };
        lost.map(|(lock, key)| (lock.clone(), restricted(key)))
            .collect()
    }

    /// The state of a key on which this run has relied.
    pub fn assumed(&self, lock: &LockName) -> KnownKey {
        let used = self.used.get(lock);
        used.map_or_else(|| KnownKey::absent(self.now), |key| key.before.clone())
    }

    /// Undoes the changes of a command that fails. The cluster still compares the keys that it has read.
    pub fn all_or_nothing<T>(
        &mut self,
        command: impl FnOnce(&mut Self) -> KeyResult<T>,
    ) -> KeyResult<T> {
        let mut saved = self.used.clone();
        let result = command(self);
        if result.is_err() {
            for (lock, key) in &mut self.used {
                let unchanged = saved.remove(lock);
                let unchanged =
                    unchanged.unwrap_or_else(|| UsedKey::new(key.before.clone(), &self.caller));
                *key = UsedKey {
                    is_lost: key.is_lost,
                    ..unchanged
                };
            }
        }
        result
    }

    /// Sets [`Caller::prefix`] for the commands that follow.
    pub fn select(&mut self, prefix: Arc<str>) {
        self.caller.prefix = prefix;
    }

    pub fn get(&mut self, key: &[u8]) -> KeyResult<Option<Bytes>> {
        self.key(key)?.is_compared = true;
        self.peek(key)
    }

    /// As [`Self::get`], but gives no right to replace the value.
    pub(crate) fn peek(&mut self, key: &[u8]) -> KeyResult<Option<Bytes>> {
        match &self.key(key)?.value {
            None => Ok(None),
            Some(Value::String(value)) => Ok(Some(value.clone())),
            Some(_) => Err(Reply::wrong_type()),
        }
    }

    pub(crate) fn read(&mut self, name: &[u8]) -> KeyResult<&UsedKey> {
        Ok(self.key(name)?)
    }

    /// Sets a hash or a sorted set. The script must set the TTL too.
    pub(crate) fn edit(&mut self, name: &[u8], value: Value) -> KeyResult<()> {
        check_size(&value)?;
        let key = self.key(name)?;
        key.check_owned(name)?;
        (key.value, key.is_edited) = (Some(value), true);
        Ok(())
    }

    /// The token that a key will have after the commit. In the first run, that is only a guess.
    pub(crate) fn coming_token(&mut self, name: &[u8]) -> KeyResult<u64> {
        let granted = self
            .granted_tokens
            .get(&self.caller.lock_name(name)?)
            .copied();
        let key = self.key(name)?;
        key.awaits_token = true;
        Ok(granted.unwrap_or(key.before.newest_token + 1))
    }

    pub(crate) fn awaited_tokens(&self) -> impl Iterator<Item = &LockName> {
        self.used
            .iter()
            .filter(|(_, key)| key.awaits_token)
            .map(|(lock, _)| lock)
    }

    pub(crate) fn existing_keys(&self) -> impl Iterator<Item = (&LockName, &UsedKey)> {
        self.used.iter().filter(|(_, key)| key.value.is_some())
    }

    pub(crate) fn has_changes_of(&self, other: &Self) -> bool {
        let result = |(lock, key): (&LockName, &UsedKey)| {
            (lock.clone(), key.value.clone(), key.ttl_ms, key.was_deleted)
        };
        self.used
            .iter()
            .map(result)
            .eq(other.used.iter().map(result))
    }

    pub(crate) fn finish_unlock(&mut self, id: &str) {
        if self.unlock_ids.len() < KEYS_MAX {
            self.unlock_ids.push(sha1_hex(id.as_bytes()));
        }
    }

    pub(crate) fn is_unlock_finished(&self, id: &str) -> bool {
        self.caller
            .finished_unlocks
            .get(&sha1_hex(id.as_bytes()))
            .is_some()
    }

    pub(crate) fn unlock_ids(&self) -> &[String] {
        &self.unlock_ids
    }

    /// When a key ends, in milliseconds since 1970 by this sidecar's clock. Always in the future: only the cluster ends leases.
    pub(crate) fn end_unix_ms(&mut self, name: &[u8]) -> KeyResult<i64> {
        let now = self.now;
        let key = self.key(name)?;
        let left_ms = key.ttl_ms.or_else(|| key.before.left_ms(now));
        Ok(self.unix_ms + i64::from(left_ms.unwrap_or(LONGEST_TTL_MS).max(1)))
    }

    pub fn exists(&mut self, key: &[u8]) -> KeyResult<bool> {
        Ok(self.key(key)?.value.is_some())
    }

    /// What is left of the lease, in milliseconds. -1 without a lease, -2 without a key, as in Redis.
    pub fn ttl_ms(&mut self, key: &[u8]) -> KeyResult<i64> {
        let now = self.now;
        let key = self.key(key)?;
        let needs_refresh = !key.before.is_fresh && key.value.is_some() && key.ttl_ms.is_none();
        let ttl_ms = match (&key.value, key.ttl_ms) {
            (None, _) => -2,
            (Some(_), _) if key.is_foreign() => -1,
            (Some(_), Some(LONGEST_TTL_MS)) => -1,
            (Some(_), Some(ttl_ms)) => ttl_ms.into(),
            // At 0, Redisson would try again without a pause.
            (Some(_), None) => key.before.left_ms(now).map_or(-1, |ms| ms.max(1).into()),
        };
        self.needs_refresh |= needs_refresh;
        Ok(ttl_ms)
    }

    /// Returns whether the condition holds.
    pub fn set(
        &mut self,
        name: &[u8],
        value: &Bytes,
        condition: &Condition,
        ttl_ms: u32,
    ) -> KeyResult<bool> {
        let value = &Value::String(value.clone());
        check_size(value)?;
        let key = self.key(name)?;
        let holds = match condition {
            Condition::None => true,
            Condition::Absent => key.value.is_none(),
            Condition::Present => key.value.is_some(),
            Condition::Equals(expected) => {
                key.is_compared = true;
                match &key.value {
                    None => false,
                    Some(Value::String(value)) => value == expected,
                    Some(_) => return Err(Reply::wrong_type()),
                }
            }
        };
        if !holds {
            self.was_refused |= *condition == Condition::Absent;
            return Ok(false);
        }
        if key.value.is_some() {
            key.check_owned(name)?;
            if key.value.as_ref() != Some(value) && !key.is_compared && !key.is_own {
                return Err(Reply::error(format_args!(
                    "{} {OVERWRITE}: use NX to take it only if it is free, or IFEQ to replace a value that you know",
                    String::from_utf8_lossy(name)
                )));
            }
            if !self.renew(name, ttl_ms)? {
                return Ok(false);
            }
        }
        let key = self.key(name)?;
        key.is_own = true;
        key.value = Some(value.clone());
        key.ttl_ms = Some(ttl_ms);
        Ok(true)
    }

    /// Returns whether the key exists and can be renewed.
    pub fn renew(&mut self, name: &[u8], ttl_ms: u32) -> KeyResult<bool> {
        let (now, is_in_script) = (self.now, self.is_in_script);
        let key = self.key(name)?;
        if key.value.is_none() {
            return Ok(false);
        }
        key.check_owned(name)?;
        // Outside of scripts, the cluster refuses such a lease with an error that states the limit.
        let is_too_long = is_in_script && key.before.exceeds_hold(ttl_ms, now);
        let is_renewable = key.was_deleted || (key.is_renewable() && !is_too_long);
        if is_renewable {
            key.ttl_ms = Some(ttl_ms);
        } else {
            key.is_lost |= is_in_script;
            let is_outdated = !key.before.is_fresh;
            self.needs_refresh |= is_outdated;
        }
        Ok(is_renewable)
    }

    /// Returns whether the key existed.
    pub fn delete(&mut self, name: &[u8]) -> KeyResult<bool> {
        let key = self.key(name)?;
        if key.value.is_some() {
            key.check_owned(name)?;
        }
        let existed = key.value.take().is_some();
        key.was_deleted |= existed;
        key.ttl_ms = None;
        key.hide_if_foreign();
        Ok(existed)
    }

    /// The fencing token of the client that holds the key with this value.
    pub fn token(&mut self, name: &[u8], value: &[u8]) -> KeyResult<u64> {
        let key = self.key(name)?;
        if key.is_foreign() || key.value.as_ref().map(Value::holder) != Some(value) {
            return Err(Reply::error("the lock is not held with this value"));
        }
        let holder = key.before.holder.as_ref();
        let is_same = |old: Value| key.value.as_ref().is_some_and(|it| it.has_holder_of(&old));
        let Some(holder) = holder.filter(|it| !key.was_deleted && is_same(value_of(it))) else {
            return Err(Reply::error(
                "this script or transaction has set the key, so it has no token yet: ask afterwards",
            ));
        };
        // A field or a member names a thread or an object, which uses it each time.
        if holder.is_value_reused && matches!(key.value, Some(Value::String(_))) {
            return Err(Reply::error(
                "the holder before had the same value, so this token may belong to somebody else: use a new random value for each SET",
            ));
        }
        Ok(holder.token.get())
    }

    /// The next command decides by itself: what was read before gives it no right to replace a value. Except for keys that
    /// the client watches.
    pub fn start_command(&mut self, watched: &BTreeMap<LockName, KnownKey>, is_script: bool) {
        self.is_in_script = is_script;
        for (name, key) in &mut self.used {
            key.is_compared = watched.contains_key(name);
        }
    }

    /// Whether the commands must run again with what the cluster reports now. A remembered TTL is not exact, and a script could
    /// renew a lease for too long.
    pub fn needs_refresh(&self) -> bool {
        self.needs_refresh
    }

    /// Whether the result counts without asking the cluster.
    pub fn is_fresh(&self) -> bool {
        self.used.values().all(|key| key.before.is_fresh)
    }

    /// What the cluster must compare and change.
    pub fn transaction(&self, attempt: u64) -> Transaction {
        let compares = self
            .used
            .iter()
            .map(|(lock, key)| Compare::new(lock.clone(), key.before.version));
        let changes = self.used.iter();
        let changes = changes.flat_map(|(lock, key)| self.changes_of(lock, key, attempt));
        Transaction {
            session: SessionId(0),
            attempt,
            compares: compares.collect(),
            changes: changes.collect(),
        }
    }

    fn changes_of(&self, lock: &LockName, key: &UsedKey, attempt: u64) -> Vec<Change> {
        let before = key.before.holder.as_ref();
        let before = before.and_then(|holder| Some((holder.id.clone()?, value_of(holder))));
        let take = |value: &Value| {
            let ttl_ms = key.ttl_ms.unwrap_or(LONGEST_TTL_MS);
            Change::Take(Box::new(self.take(lock, value, ttl_ms, attempt)))
        };
        let holder = key.before.holder.as_ref();
        let is_replaceable = !key.was_deleted && holder.is_some_and(|it| it.is_replaceable);
        match (before, &key.value) {
            (Some((id, _)), _) if key.is_foreign() && key.was_deleted => {
                vec![Change::Release { id }]
            }
            _ if key.is_foreign() => Vec::new(),
            (None, Some(value)) => vec![take(value)],
            (None, None) => Vec::new(),
            (Some((id, _)), None) => vec![Change::Release { id }],
            (Some((id, old)), Some(value))
                if old.encode() == value.encode() && !key.was_deleted =>
            {
                let renewal = key.ttl_ms.map(|ttl_ms| Change::Renew { id, ttl_ms });
                renewal.into_iter().collect()
            }
            (Some((id, old)), Some(value)) if is_replaceable => vec![Change::Replace {
                id,
                value: value.encode().into(),
                ttl_ms: key.ttl_ms.unwrap_or(LONGEST_TTL_MS),
                keeps_token: value.has_holder_of(&old),
            }],
            (Some((id, _)), Some(value)) => vec![Change::Release { id }, take(value)],
        }
    }

    fn take(&self, lock: &LockName, value: &Value, ttl_ms: u32, attempt: u64) -> Take {
        Take {
            session: SessionId(0),
            attempt,
            fingerprint: 0,
            acquire: Acquire {
                info: self.caller.new_claim_info(),
                locks: vec![LockRequest {
                    name: lock.clone(),
                    mode: Mode::Exclusive,
                }],
                wait: false,
                metadata: BTreeMap::new(),
                value: Some(value.encode().into()),
                accepts_turn: false,
            },
            ttl_ms,
            min_hold_ms: 0,
            hold_max_ms: None,
        }
    }

    fn key(&mut self, key: &[u8]) -> KeyResult<&mut UsedKey> {
        let name = self.caller.lock_name(key)?;
        if !self.used.contains_key(&name) {
            if self.used.len() >= KEYS_MAX {
                return Err(Reply::error(format_args!(
                    "one step can use at most {KEYS_MAX} keys"
                )));
            }
            let known = self.known.get(&name);
            let known = known.filter(|it| it.is_fresh || !it.has_expired(self.now));
            let before = known.cloned();
            let before = before.unwrap_or_else(|| KnownKey::absent(self.now));
            let mut used = UsedKey::new(before, &self.caller);
            let compared = self.caller.compared.as_ref();
            used.is_compared = compared.is_some_and(|locks| locks.contains(&name));
            self.used.insert(name.clone(), used);
        }
        Ok(self.used.get_mut(&name).expect("it was just inserted"))
    }
}

fn check_size(value: &Value) -> KeyResult<()> {
    match value.encode().len() > VALUE_BYTES_MAX {
        true => Err(Reply::error(format_args!(
            "{VALUE_TOO_LARGE} {VALUE_BYTES_MAX} bytes, in Base64 if it is not UTF-8"
        ))),
        false => Ok(()),
    }
}
