//! Tests of the protocol rules that the lock table keeps. `docs/internals/protocol.md` names the tests of each rule.

mod background_deadlocks;
mod bounded_work;
mod closures;
mod deadlocks;
mod delegated_permits;
mod delegations;
mod durable_claims;
mod fleets;
mod grants_and_queues;
mod history_times;
mod hot_locks;
mod keys;
use sidelock_testkit::table::large_table;
use sidelock_testkit::table::largest_commands;
mod lock_order;
mod long_queues;
mod min_holds;
mod moved_state;
mod policies;
mod policy_sets;
mod quota;
mod reserved_places;
mod restore;
mod test_table;
mod token_floors;
mod tokens_and_leases;
