//! The settings of the sidecars in both simulations.

use std::sync::Arc;
use std::time::Duration;

use sidelock_sidecar::lock_manager::state::LockManagerConfig;
use sidelock_sidecar::session::safe_deadline::ClockMargin;

pub const TTL_MS: u64 = 3_000;
/// By how much the sidecars expect clock rates to differ.
const DRIFT_MAX_PPM: u32 = 100_000;

pub fn lock_manager_config(pod: usize, nodes: usize, seed: [u8; 32]) -> LockManagerConfig {
    LockManagerConfig {
        node_count: nodes,
        session_ttl: Duration::from_millis(TTL_MS),
        identity: Arc::from(format!("pod-{pod}")),
        clock_margin: ClockMargin {
            drift_max_ppm: DRIFT_MAX_PPM,
            reserve: Duration::from_millis(20),
        },
        no_quorum_after: Duration::from_millis(1_000),
        name_prefix: Default::default(),
        delegations_enabled: true,
        persist_claims: true,
        memory: Default::default(),
        rng_seed: seed,
    }
}
