//! The lock manager: decides what a request, a reply of the cluster or a timeout changes. Start with `state.rs`.

pub mod app_requests;
pub mod claim_access;
pub mod claim_effects;
pub mod claim_lookup;
pub mod cluster_calls;
pub mod cluster_leases;
mod drain;
pub mod incoming_frame;
mod leave_notices;
pub mod lock_effects;
pub mod lock_events;
mod min_hold;
pub mod moving_claims;
mod node_responses;
pub mod outgoing_frame;
pub mod reads;
pub mod reconcile;
pub mod records;
mod refusals;
pub mod responses;
pub mod retry_estimator;
mod silent_drain;
pub mod state;
pub mod status;
pub mod timeouts;
pub mod transactions;
mod withdrawals;
