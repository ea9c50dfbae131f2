//! Requests that have no number in the session: those about durable claims and Redis keys, and reads.

mod dispatch;
mod leases;
pub(super) mod lookups;
mod reads;
pub mod transactions;
