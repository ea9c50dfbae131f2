//! A key: a lock as a Redis client knows it.

use std::sync::Arc;

use crate::id::{ClaimId, LockName, Revision, Token};

/// How many keys the commands of a client can use at once. The client can watch as many others. Redisson renews
/// 100 locks with one script.
pub const KEYS_MAX: usize = 128;

/// Stands for the longest lease that the policies of a key allow.
pub const LONGEST_TTL_MS: u32 = u32::MAX;

/// The state of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyView {
    pub lock: LockName,
    /// Changes with the holder, the value and each renewal. 0 if nobody holds the lock.
    pub version: Revision,
    pub holder: Option<KeyHolder>,
    /// The token of the last grant. 0 if the table does not remember the lock.
    pub newest_token: u64,
    /// Whether an operator has closed the lock.
    pub is_closed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyHolder {
    /// The whole claim id. `None` if no Redis client has made the claim. Then a transaction cannot change it.
    pub id: Option<ClaimId>,
    pub value: Option<Arc<str>>,
    /// How much of the lease is left, in milliseconds. The table states the whole lease; the node subtracts its age. For the
    /// longest lease, the node states [`LONGEST_TTL_MS`], because its client has probably asked for none.
    pub left_ms: u32,
    /// The lease counts from this revision.
    pub renewed_at: Revision,
    pub token: Token,
    /// Whether the lease can be renewed.
    pub is_renewable: bool,
    /// Whether the Redis client that held the lock before had the same value, and may still believe that it holds the lock.
    pub is_value_reused: bool,
    /// Whether the lock is delegated to a sidecar, which may not use it.
    pub is_delegated: bool,
    /// Whether the cluster knows [`crate::command::Change::Replace`].
    pub is_replaceable: bool,
    /// How much is left until a policy ends the hold, in milliseconds. The node fills it in.
    pub hold_left_ms: Option<u32>,
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeysReply {
    /// Whether all keys had the expected versions.
    pub is_applied: bool,
    /// The keys after the transaction, in the order of [`crate::command::Transaction::compares`].
    pub keys: Vec<KeyView>,
}
