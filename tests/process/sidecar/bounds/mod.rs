//! Runs a node and two sidecars through small bounds, round after round. `docs/internals/architecture.md` says which bounds.
//!
//! The node runs in the test's process, whose memory is measured. So this must stay the only slow test of this program.

mod deployment;
mod features;
mod overflows;
mod usage;

use deployment::Deployment;
use usage::Usage;

/// The first round fills the bounds. The node's memory goes on rising for up to four more, by some 12 MiB.
const WARM_UP_ROUNDS: usize = 5;
const ROUNDS_MIN: usize = 12;
/// When files are replaced depends on timing, so that may take further rounds.
const ROUNDS_MAX: usize = 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: some 120,000 lock names"]
async fn disk_and_memory_stay_level_and_features_answer_beyond_the_bounds() {
    let site = Deployment::start().await;
    let (mut usage, mut levels) = (Usage::default(), Vec::new());
    while levels.len() < ROUNDS_MIN || !usage.has_seen_rotations() {
        assert!(levels.len() < ROUNDS_MAX, "too few new files: {usage:?}");
        let purged = site.metric("sidelock_raft_purged_index").await;
        usage.sample(&site);
        overflows::table(&site).await;
        usage.sample(&site);
        overflows::lock_order(&site).await;
        usage.sample(&site);
        overflows::sidecar_budget(&site).await;
        overflows::redis_scripts(&site).await;
        usage.sample(&site);
        features::check_all(&site).await;
        let has_purged =
            async || (site.metric("sidelock_raft_purged_index").await > purged).then_some(());
        site.cluster.until("a purge of the log", has_purged).await;
        usage.sample(&site);
        levels.push(usage.take_lowest());
    }
    usage::assert_level(&levels, WARM_UP_ROUNDS);
}
