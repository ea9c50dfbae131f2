//! Estimates how much of the memory budget a claim takes. `lockbench footprint` checks the sum against a real limit.

use crate::service::{ClaimRequest, TraceContext};
use sidelock_table::id::ClaimId;

/// The claim, its request, its timer and its entries in the indexes.
const CLAIM_BYTES: usize = 900;
const LOCK_BYTES: usize = 48;
/// For each lock of a claim with a client.
const CLIENT_INDEX_BYTES: usize = 64;
const METADATA_ENTRY_BYTES: usize = 128;
/// The lease, and its entries in further indexes.
const DURABLE_BYTES: usize = 384;
/// The open span of a hold.
const SPAN_BYTES: usize = 1_024;
/// The numbers in a record of the state file.
const RECORD_BYTES: usize = 96;
/// The texts are in the claim, and for a while in a message to the cluster.
const TEXT_COPIES: usize = 2;
/// The state file grows to twice its contents. Then the next one is encoded and written beside it.
const RECORD_COPIES: usize = 4;

/// `is_saved` is whether the sidecar has a state directory, which usually is in memory too.
pub fn claim_bytes(
    id: &ClaimId,
    request: &ClaimRequest,
    trace: &TraceContext,
    is_saved: bool,
) -> usize {
    let ClaimRequest {
        locks,
        ttl: _,
        is_default_ttl: _,
        hold_max: _,
        stated_hold_max: _,
        waiters_max: _,
        wait: _,
        queue,
        owner,
        metadata,
        value,
        priority: _,
        min_hold: _,
        is_durable,
        is_resumable,
        has_new_id: _,
        client,
        app,
    } = request;
    let names = locks.iter().map(|it| it.name.as_str().len() + 16);
    let pairs = metadata.iter().map(|(k, v)| k.len() + v.len() + 8);
    let owner = owner.as_ref().map_or(0, |it| it.stored().len());
    let value = value.as_deref().map_or(0, str::len);
    let app = app.as_ref().map_or(0, |app| app.text_bytes());
    let single = 2 * id.as_str().len() + owner + value + app + trace.trace_id.len();
    let record = RECORD_BYTES + single + names.chain(pairs).sum::<usize>();
    // A durable claim has a record only while it keeps a place in a queue.
    let has_record = is_saved && (!is_durable || *queue || *is_resumable);
    CLAIM_BYTES
        + text_bytes(record, has_record)
        + locks.len() * (LOCK_BYTES + client.map_or(0, |_| CLIENT_INDEX_BYTES))
        + metadata.len() * METADATA_ENTRY_BYTES
        + usize::from(*is_durable) * DURABLE_BYTES
        + usize::from(trace.traceparent.is_some()) * SPAN_BYTES
}

/// What so many further bytes of text in a claim take.
pub fn text_bytes(length: usize, is_saved: bool) -> usize {
    length * (TEXT_COPIES + usize::from(is_saved) * RECORD_COPIES)
}
