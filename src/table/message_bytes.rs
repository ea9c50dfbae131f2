//! Estimates the encoded size of claims, so that sidecars limit frames and the leader limits entries without encoding them.
//!
//! The patterns name every field, so that a new one does not compile until it is counted. Callers add the
//! [`crate::claim::ClaimInfo`].

use std::collections::BTreeMap;

use crate::claim::LockRequest;
use crate::command::{Acquire, RetainedClaim};

impl Acquire {
    pub fn message_bytes_without_info(&self) -> usize {
        let Self {
            info: _,
            locks,
            wait: _,
            accepts_turn: _,
            metadata,
            value,
        } = self;
        let lock_bytes = |LockRequest { name, mode: _ }: &LockRequest| name.as_str().len() + 16;
        let locks: usize = locks.iter().map(lock_bytes).sum();
        locks + metadata_bytes(metadata) + value.as_deref().map_or(0, str::len)
    }
}

impl RetainedClaim {
    pub fn message_bytes_without_info(&self) -> usize {
        let Self {
            info: _,
            mode: _,
            token: _,
            metadata,
            waited_ms: _,
            granted_at_ms: _,
            held_ms: _,
        } = self;
        metadata_bytes(metadata)
    }
}

fn metadata_bytes(metadata: &BTreeMap<String, String>) -> usize {
    metadata.iter().map(|(k, v)| k.len() + v.len() + 8).sum()
}
