//! Serves sidecars on the leader: their streams, log entries for their requests, session timers, and reads.

pub mod age_exchange;
pub mod applied_times;
mod attempt_log;
mod calls;
mod claim_reports;
pub mod command_bytes;
mod deadlock_search;
mod durable_requests;
mod effect_dispatcher;
pub mod fleet_map;
mod history_export;
pub mod history_retention;
mod late_revisions;
mod leader_telemetry;
mod lost_rights;
pub mod policy_feed;
mod policy_sender;
pub mod proposals;
pub mod proposer;
mod queries;
pub mod replicated_table;
mod replies;
pub mod resolved_read;
mod running_queries;
pub mod scanner;
pub mod service;
mod session_attach;
pub mod sidecar_stream;
mod stream_outbox;
pub mod stream_permits;
mod stream_timers;
pub mod table_age;
pub mod table_quota;
pub mod table_reader;

pub use sidelock_timers::{expiry_timers, grace_period, lease_timers, revision_ages, sweeper};
