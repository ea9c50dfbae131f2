//! Estimates the memory of the objects that apps can add to the table.
//!
//! The estimates decide which claims the quota admits, so they are part of the table's rules: a change needs a new table version.

use std::collections::BTreeMap;

use super::lock_table::{ClaimExtras, ClaimRecord, HistoryEvent, HistoryRecord};
use crate::claim::{ClaimInfo, LockRequest, WaitEdge};
use crate::command::Acquire;
use crate::durable::ended_ids::EndedId;
use crate::id::ClaimId;
use crate::refusal::Refusal;

/// A claim with its entries in the indexes.
const CLAIM_BYTES: usize = 448;
/// A lock in use, with one holder or waiter.
const LOCK_BYTES: usize = 384;
const LEASE_BYTES: usize = 384;
const METADATA_ENTRY_BYTES: usize = 160;
const RECORD_BYTES: usize = 256;
const ENDED_ID_BYTES: usize = 384;
/// A lock that a record names, with its token.
const NAMED_LOCK_BYTES: usize = 64;
const EDGE_BYTES: usize = 384;

impl ClaimInfo {
    pub fn text_bytes(&self) -> usize {
        let ids = self.claim_id.as_str().len() + self.owner.stored().len() + self.trace_id.len();
        ids + self.detail_bytes()
    }
}

impl ClaimRecord {
    pub fn footprint(&self, is_durable: bool) -> u64 {
        let Self {
            info,
            locks,
            extras,
            stage: _,
            identity: _,
            team: _,
        } = self;
        let ClaimExtras {
            metadata,
            value,
            quotas: _,
            reserved_arrivals: _,
        } = &**extras;
        claim_bytes(info, locks, metadata, value.as_deref(), is_durable)
    }
}

impl Acquire {
    /// That of the claim, if it is accepted.
    pub fn footprint(&self, is_durable: bool) -> u64 {
        let Self {
            info,
            locks,
            wait: _,
            accepts_turn: _,
            metadata,
            value,
        } = self;
        claim_bytes(info, locks, metadata, value.as_deref(), is_durable)
    }
}

impl HistoryRecord {
    pub fn footprint(&self) -> u64 {
        let event = match &self.event {
            HistoryEvent::Queued | HistoryEvent::Granted { .. } => 0,
            HistoryEvent::Ended { note, .. } | HistoryEvent::BreakRequested { note } => note.len(),
            HistoryEvent::LeftQueue { cycle, .. } | HistoryEvent::Deadlocked { cycle } => {
                cycle_bytes(cycle)
            }
        };
        (RECORD_BYTES + self.info.text_bytes() + named_locks_bytes(&self.locks) + event) as u64
    }
}

impl EndedId {
    pub fn footprint(&self, id: &ClaimId) -> u64 {
        let refusal = match self.refusal.as_deref() {
            None => 0,
            Some(Refusal::Deadlock(cycle)) => cycle_bytes(cycle),
            Some(_) => 2 * EDGE_BYTES,
        };
        let texts = id.as_str().len() + self.claim.info.text_bytes();
        (ENDED_ID_BYTES + texts + named_locks_bytes(&self.locks) + refusal) as u64
    }
}

/// The allocator rounds sizes up by a quarter at most.
pub(crate) fn allocated_bytes(text_bytes: usize) -> u64 {
    (text_bytes + text_bytes / 4) as u64
}

fn claim_bytes(
    info: &ClaimInfo,
    locks: &[LockRequest],
    metadata: &BTreeMap<String, String>,
    value: Option<&str>,
    is_durable: bool,
) -> u64 {
    let pairs: usize = metadata.iter().map(|(k, v)| k.len() + v.len()).sum();
    let texts = info.text_bytes() + names_bytes(locks) + pairs + value.map_or(0, str::len);
    let lease = if is_durable { LEASE_BYTES } else { 0 };
    let parts = locks.len() * LOCK_BYTES + metadata.len() * METADATA_ENTRY_BYTES;
    (CLAIM_BYTES + lease + parts) as u64 + allocated_bytes(texts)
}

fn names_bytes(locks: &[LockRequest]) -> usize {
    locks.iter().map(|lock| lock.name.as_str().len()).sum()
}

fn named_locks_bytes(locks: &[LockRequest]) -> usize {
    locks.len() * NAMED_LOCK_BYTES + names_bytes(locks)
}

fn cycle_bytes(cycle: &[WaitEdge]) -> usize {
    let edge_bytes = |edge: &WaitEdge| {
        let claims = edge.waiter.info.text_bytes() + edge.blocker.info.text_bytes();
        EDGE_BYTES + edge.lock.as_str().len() + claims
    };
    cycle.iter().map(edge_bytes).sum()
}
