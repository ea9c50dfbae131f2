//! Several clusters behind one API. There is one driver, with a lock manager and a session, for each cluster in use.
//!
//! The sidecar starts with the cluster of its configured nodes, which tells it where all locks are. It goes to the right
//! cluster directly, and learns of moved locks when a cluster refuses them. Without a fleet, every call goes straight to the
//! only driver.

mod claim_lookup;
pub mod cluster_choice;
mod fan_out;
pub mod members;
mod merged_lists;
pub mod placement_map;
mod requests;
pub mod router;
