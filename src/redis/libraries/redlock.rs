//! A Redlock library sets the same key and value at each of its servers, and needs a majority. If these are sidecars of one
//! cluster, the first has the lock, and the others refuse it. The library then reports a held lock, without an error.

use crate::keys::keyspace::Keyspace;
use crate::keys::value::Value;
use crate::protocol::arguments::parse_integer;
use crate::transactions::step::Step;
use sidelock_table::id::LockName;

/// Random values have at least so many bytes. Shorter ones, such as `1`, are often the same for all clients.
const RANDOM_VALUE_BYTES_MIN: usize = 16;
/// A library asks all its servers at about the same time.
const SAME_ATTEMPT_MS: i64 = 1_000;

/// For a run that has changed nothing: the lock that another connection has just taken with the value and TTL of this step.
pub fn competes_with_itself<'a>(keyspace: &'a Keyspace, step: &Step) -> Option<&'a LockName> {
    if !keyspace.was_refused() && !step.is_script() {
        return None;
    }
    let arguments = step.arguments();
    let mut keys = keyspace.existing_keys();
    let found = keys.find(|(_, key)| {
        let (Some(Value::String(value)), Some(holder)) = (&key.value, &key.before.holder) else {
            return false;
        };
        let left_ms = i64::from(holder.left_ms);
        let is_ttl = |ms: i64| (left_ms..=left_ms + SAME_ATTEMPT_MS).contains(&ms);
        let mut numbers = arguments.iter().filter_map(|it| parse_integer(it).ok());
        !key.is_own
            && !key.is_compared
            && value.len() >= RANDOM_VALUE_BYTES_MIN
            && arguments.contains(value)
            && numbers.any(|it| is_ttl(it) || is_ttl(it.saturating_mul(1_000)))
    });
    found.map(|(lock, _)| lock)
}
