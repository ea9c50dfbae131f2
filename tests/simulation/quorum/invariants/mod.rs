//! The invariants of the cluster. They use no code of the lock manager or the cluster for their decisions.

pub mod agreement;
pub use sidelock_testkit::sidecar::belief;
pub mod answers;
pub mod isolation;
pub mod leadership;
pub mod leases;
pub mod leftovers;
pub mod policies;
pub mod read_only;
pub mod sessions;
pub use sidelock_testkit::sidecar::turn_order;
pub mod votes;
pub mod waiters;
