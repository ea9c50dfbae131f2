//! Tests of the sidecar's lock manager on virtual time, with a simulated cluster node.

mod async_releases;
mod batched_waiters;
mod claim_ids;
mod deferred_waiters;
mod delegations;
mod drain;
mod durable;
mod durable_waiters;
mod leader_changes;
mod leases;
mod many_claims;
mod memory;
mod min_hold;
mod missed_ends;
mod moves;
mod outages;
mod overload;
mod queries;
mod restarts;
mod rests;
mod sessions;
mod state_rewrites;
use sidelock_testkit::sidecar::test_bench;
mod waits;
mod withdrawals;
