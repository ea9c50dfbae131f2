//! python-redis-lock keeps a lock in `lock:NAME`. Waiters block on the list `lock-signal:NAME`, to which a release adds an
//! element. Here the list is never stored: it has an element whenever the lock is free.

use bytes::Bytes;

use crate::keys::keyspace::Keyspace;
use crate::protocol::reply::Reply;

pub const SIGNAL: &str = "1";

/// The key of the lock that belongs to a list.
pub fn key_of_list(list: &[u8]) -> Option<Bytes> {
    let name = list.strip_prefix(b"lock-signal:")?;
    Some([b"lock:".as_slice(), name].concat().into())
}

/// Answers the commands on the list in a script that releases the lock.
pub fn emulate(keyspace: &Keyspace, command: &str, arguments: &[Bytes]) -> Option<Reply> {
    let lock = key_of_list(arguments.first()?)?;
    match (command, arguments.len()) {
        _ if !keyspace.script_keys().contains(&lock) => None,
        ("DEL", 1) => Some(Reply::Integer(0)),
        ("LPUSH" | "PEXPIRE" | "EXPIRE", 2) => Some(Reply::Integer(1)),
        _ => None,
    }
}
