//! The sidecar: the claims of local apps, one session with the cluster, and the locks that the cluster delegates.

pub mod claim_state;
pub mod claims;
pub mod cluster_client;
pub mod delegations;
pub mod durable;
pub mod fleet;
pub mod ids;
pub mod lock_manager;
pub mod outage;
pub mod policies;
mod problem;
pub mod reads;
pub mod recovery;
pub mod runtime;
pub mod service;
pub mod session;
pub mod telemetry_event;
