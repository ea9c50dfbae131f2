//! Symfony's exclusive lock is a sorted set of the holder and a marker. Their scores are the time at which the lock ends.
//!
//! Scores are derived from the lease, and never stored. Otherwise a sidecar with a fast clock would remove a living holder.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use crate::keys::keyspace::Keyspace;
use crate::keys::value::{Members, Value};
use crate::protocol::arguments::{parse_float, parse_integer, syntax_error};
use crate::protocol::reply::Reply;

/// Each PHP process sets this key for a millisecond, to learn whether scripts can write after `TIME`.
const PROBE: &[u8] = b"symfony_check_support_time";

pub fn emulate(command: &str, arguments: &[Bytes]) -> Option<Reply> {
    // Clients can put a prefix before all keys.
    let is_probe = matches!(arguments, [key, _, _, ms] if key.ends_with(PROBE) && *ms == "1");
    (command == "SET" && is_probe).then_some(Reply::OK)
}

pub fn run_on_sorted_set(
    keyspace: &mut Keyspace,
    command: &str,
    arguments: &[Bytes],
) -> Result<Reply, Reply> {
    let (key, arguments) = (&arguments[0], &arguments[1..]);
    let before = match &keyspace.read(key)?.value {
        None => Members::new(),
        Some(Value::SortedSet(members)) => members.clone(),
        Some(_) => return Err(Reply::wrong_type()),
    };
    let end = keyspace.end_unix_ms(key)?;
    let mut members = before.clone();
    match (command, arguments) {
        ("ZSCORE", [member]) => {
            let score = members.get(member).map(|it| it.unwrap_or(end).to_string());
            return Ok(score.map_or(Reply::Null, Reply::text));
        }
        ("ZREVRANGE", _) => return reverse_range(members, end, arguments),
        ("ZCOUNT" | "ZREMRANGEBYSCORE", [min, max]) => {
            let range = (parse_bound(min)?, parse_bound(max)?);
            members.retain(|_, score| !range.contains(&(score.unwrap_or(end) as f64)));
        }
        ("ZREM", _) => members.retain(|member, _| !arguments.contains(member)),
        ("ZADD", [score, member]) if members.len() < 2 || members.contains_key(member) => {
            members.insert(member.clone(), Some(parse_integer(score)?));
        }
        _ => return Err(Reply::unsupported("a sorted set is a lock with one holder")),
    }
    let count = members.len().abs_diff(before.len());
    if command != "ZCOUNT" && members != before {
        match members.is_empty() {
            true => _ = keyspace.delete(key)?,
            false => keyspace.edit(key, Value::SortedSet(members))?,
        }
    }
    Ok(Reply::count(count))
}

fn reverse_range(members: Members, end: i64, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let option = arguments.get(2);
    if option.is_some_and(|it| !it.eq_ignore_ascii_case(b"WITHSCORES")) {
        return Err(syntax_error());
    }
    let length = members.len() as i64;
    let rank = |text: &[u8]| parse_integer(text).map(|at| if at < 0 { at + length } else { at });
    let ranks = rank(&arguments[0])?..=rank(&arguments[1])?;
    let mut sorted: Vec<_> = members
        .into_iter()
        .map(|(member, score)| (score.unwrap_or(end), member))
        .collect();
    sorted.sort();
    let mut items = Vec::new();
    for (rank, (score, member)) in (0_i64..).zip(sorted.into_iter().rev()) {
        if ranks.contains(&rank) {
            items.push(Reply::Bulk(member));
            items.extend(option.map(|_| Reply::text(score.to_string())));
        }
    }
    Ok(Reply::Array(items))
}

fn parse_bound(text: &[u8]) -> Result<Bound<f64>, Reply> {
    let bound = match text.strip_prefix(b"(") {
        Some(rest) => parse_float(rest).map(Bound::Excluded),
        None => parse_float(text).map(Bound::Included),
    };
    bound.ok_or_else(|| Reply::error("min or max is not a float"))
}
