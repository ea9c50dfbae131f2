//! One key in the copy: its state before, and what commands have done to it.

use bytes::Bytes;

use super::known_key::{KnownKey, Restriction};
use super::value::{self, EXCLUSIVE_MEMBER, Value};
use crate::connections::caller::Caller;
use crate::protocol::reply::Reply;
use sidelock_table::durable::key_view::KeyHolder;

#[derive(Debug, Clone)]
pub struct UsedKey {
    pub before: KnownKey,
    pub value: Option<Value>,
    /// A new lease in milliseconds. See [`LONGEST_TTL_MS`].
    pub ttl_ms: Option<u32>,
    /// Whether the client has compared the value, so that it may replace it.
    pub is_compared: bool,
    /// Whether the connection itself has taken the lock.
    pub is_own: bool,
    pub was_deleted: bool,
    /// Whether a script could not renew the lock.
    pub is_lost: bool,
    /// Whether the running script has changed a hash or a sorted set.
    pub is_edited: bool,
    /// Whether a script has used the token that the key will have after the commit.
    pub awaits_token: bool,
}

impl UsedKey {
    pub fn new(before: KnownKey, caller: &Caller) -> Self {
        let id = before.holder.as_ref().and_then(|it| it.id.as_ref());
        let mut key = Self {
            is_own: id.is_some_and(|id| caller.own_claims.contains(id)),
            value: before.holder.as_ref().map(value_of),
            ttl_ms: None,
            is_compared: false,
            was_deleted: false,
            is_lost: false,
            is_edited: false,
            awaits_token: false,
            before,
        };
        key.hide_if_foreign();
        key
    }

    /// Whether the key exists, and Redis clients cannot change it.
    pub fn is_foreign(&self) -> bool {
        let holder = self.before.holder.as_ref();
        match self.before.restriction {
            None => holder.is_some_and(|holder| holder.id.is_none()),
            Some(Restriction::NoTake) => holder.is_none() || self.was_deleted,
            Some(Restriction::NoUse) => true,
        }
    }

    /// Gives a restricted key a value that no client takes for its own.
    pub fn hide_if_foreign(&mut self) {
        if self.before.restriction.is_some() && self.is_foreign() {
            self.value = Some(Value::String(Bytes::new()));
        }
    }

    /// Only Redis clients can release what a Redis client holds.
    pub fn check_owned(&self, name: &[u8]) -> Result<(), Reply> {
        if !self.is_foreign() {
            return Ok(());
        }
        let why = match self.before.restriction {
            None => {
                "is held by an app that uses Sidelock's HTTP API, so only that app can change it"
            }
            Some(Restriction::NoTake) => "is closed, or others wait for it",
            Some(Restriction::NoUse) => {
                "cannot be kept: an operator or a policy ends this hold, or others wait"
            }
        };
        let name = String::from_utf8_lossy(name);
        Err(Reply::error(format_args!("{name} {why}")))
    }

    /// Checks that a script has left a lock with one holder and a lease, and not other data.
    pub fn check_is_lock(&self, unix_ms: i64) -> Result<(), Reply> {
        let holder = self.before.holder.as_ref().filter(|_| !self.was_deleted);
        let problem = match (&self.value, self.ttl_ms) {
            (None, _) | (_, None) if self.awaits_token => {
                "only a script that takes a lock can raise its token"
            }
            _ if !self.is_edited => return Ok(()),
            (None | Some(Value::String(_)), _) => return Ok(()),
            (_, None) => "a script that changes a hash or a sorted set must also set its TTL",
            (Some(Value::Hash(field)), _) if field.count < 1 => {
                "the field of a hash counts how often a holder has entered, so it must be positive"
            }
            (Some(Value::Hash(_)), _) if holder.is_some_and(|it| !it.is_replaceable) => {
                return Err(Reply::error(
                    "a lock cannot be entered twice during the upgrade: finish it with `sidelock cluster finalize`",
                ));
            }
            (Some(Value::Hash(_)), _) => return Ok(()),
            (Some(Value::SortedSet(members)), Some(ttl_ms)) => {
                let end = Some(unix_ms + i64::from(ttl_ms));
                let is_exclusive = members.len() == 2 && members.contains_key(EXCLUSIVE_MEMBER);
                if is_exclusive && members.values().all(|score| *score == end) {
                    return Ok(());
                }
                "a sorted set must be an exclusive lock; use the HTTP API for shared locks and semaphores"
            }
        };
        Err(Reply::unsupported(problem))
    }

    /// An operator or a policy may have decided that the present hold is the last one.
    pub fn is_renewable(&self) -> bool {
        let holder = self.before.holder.as_ref();
        holder.is_none_or(|holder| holder.is_renewable)
    }
}

/// The value of an app of the HTTP API is always a string.
pub fn value_of(holder: &KeyHolder) -> Value {
    let text = holder.value.as_deref().unwrap_or_default();
    match holder.id {
        Some(_) => Value::decode(text),
        None => Value::String(value::to_bytes(text)),
    }
}
