//! Response bodies with their OpenAPI schemas, and event streams.
//!
//! Absent values are left out, never null. Times are relative, in milliseconds.

pub(super) mod claim_events;
pub(super) mod claims;
pub(super) mod clients;
pub(super) mod decisions;
pub(super) mod event_stream;
pub(super) mod mode;
pub(super) mod sidecar;
