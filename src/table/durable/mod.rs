//! Durable claims: the cluster keeps their leases, whatever happens to the sidecar that took them.
//!
//! A durable claim is a claim like any other, with a [`lease::Lease`] beside it. Only its end differs: its session ends
//! it while it waits, or until the sidecar has confirmed the grant. After that, only the lease, a release by id or an
//! operator ends it. The claim id is a key to the claim, so others see only its beginning.

pub mod consent;
pub mod ended_ids;
pub mod grant_stage;
mod id_lookup;
pub mod key_view;
pub mod lease;
pub(crate) mod lifecycle;
mod min_hold;
pub mod pending_consent;
mod reads;
pub mod shown_id;
mod timers;
mod transaction;
pub mod view;
mod vote_id;
mod waiter_renewals;
