//! The gRPC streams of sidecars: their frames, sessions and calls.

mod call_records;
mod calls;
mod lost_rights;
mod policy_sender;
mod refusals;
mod running_queries;
pub mod service;
mod session_attach;
pub mod sidecar_stream;
pub mod stream_permits;
mod stream_timers;
