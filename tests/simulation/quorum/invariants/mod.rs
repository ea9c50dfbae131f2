//! The invariants of the cluster. They use no code of the lock manager or the cluster for their decisions.

pub mod agreement;
pub use sidelock_testkit::sidecar::belief;
pub mod leadership;
pub mod read_only;
pub mod sessions;
pub mod votes;
