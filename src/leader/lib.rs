//! Every decision of a cluster's leader about locks, without clock, locks or I/O. Requests, applied entries and the time go
//! in; replies, log entries and the next wake-up come out. A node (`sidelock-core`) and the simulations drive the same [`Leader`].

pub mod delegation_pauses;
mod delegation_rule;
pub mod history_retention;
mod late_revisions;
pub mod proposals;
pub mod requests;
mod slow_recalls;
mod state;
pub mod table_quota;
pub mod table_times;
mod turn_pauses;

pub use state::{Leader, NextEntry, Role};
