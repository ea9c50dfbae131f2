//! Derives a sidecar's memory budget from the limit of its cgroup, and follows changes of that limit.

use std::time::Duration;

use crate::config::byte_size::{self, ByteLimit};
use crate::platform::detached;
use crate::platform::memory_budget::MemoryBudget;
use crate::platform::memory_limit::LimitFiles;

/// The memory of a sidecar without apps.
const PROGRAM_BYTES: u64 = 8 << 20;
const BUDGET_MIN: u64 = 2 << 20;
/// A sidecar takes at most this part of a limit that it shares with apps.
const SHARED_LIMIT_DIVISOR: u64 = 4;
/// No cgroup reports a change of its limit.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct MemoryArgs {
    /// Memory that claims, connections and requests may use, such as 80Mi, or `none`. Default: about two thirds of the cgroup's
    /// memory limit, or `none` if there is no limit. The default follows changes of that limit
    #[arg(long, value_name = "SIZE", env = "SIDELOCK_MEMORY_BUDGET", value_parser = byte_size::parse_limit)]
    memory_budget: Option<ByteLimit>,
    /// Set this if apps share the cgroup's memory limit, as in a pod that sets `spec.resources`. The sidecar then treats this
    /// size as its memory limit, capped at a quarter of the cgroup's limit
    #[arg(long, value_name = "SIZE", env = "SIDELOCK_MEMORY_SHARE", value_parser = byte_size::parse_limit)]
    memory_share: Option<ByteLimit>,
}

impl MemoryArgs {
    /// The budget of a sidecar that has the limit of its cgroup divided by `divisor`. Must be called within a tokio runtime.
    pub(super) fn start_budget(self, divisor: u64) -> MemoryBudget {
        let files = LimitFiles::of_this_process();
        let read = move || files.read().map(|limit| limit / divisor);
        let mut limit = read();
        let budget = MemoryBudget::new(self.budget_bytes(limit));
        let followed = budget.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let current = detached::run(read.clone()).await.unwrap_or(limit);
                if std::mem::replace(&mut limit, current) != current {
                    followed.set_limit(self.budget_bytes(limit));
                    tracing::info!(limit, budget = followed.limit(), "memory limit changed");
                }
            }
        });
        budget
    }

    /// The rest of the limit is for the program itself, for renewals beyond the budget, and for what the allocator keeps.
    fn budget_bytes(self, cgroup_limit: Option<u64>) -> Option<usize> {
        let limit = match self.memory_share {
            Some(ByteLimit(Some(share))) => {
                Some(cgroup_limit.map_or(share, |all| share.min(all / SHARED_LIMIT_DIVISOR)))
            }
            Some(ByteLimit(None)) | None => cgroup_limit,
        };
        let derived =
            limit.map(|limit| (limit.saturating_sub(PROGRAM_BYTES) / 3 * 2).max(BUDGET_MIN));
        let bytes = self.memory_budget.map_or(derived, |ByteLimit(given)| given);
        if derived.is_some() && bytes.is_none_or(|bytes| Some(bytes) > derived) {
            tracing::warn!(
                limit,
                "--memory-budget leaves too little of the memory limit, so apps can get this sidecar killed"
            );
        }
        bytes.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_limit_leaves_most_memory_to_the_apps() {
        let args = MemoryArgs {
            memory_share: Some(ByteLimit(Some(128 << 20))),
            ..MemoryArgs::default()
        };
        for (pod_limit, budget) in [(None, 80), (Some(4096), 80), (Some(224), 32)] {
            let bytes = args.budget_bytes(pod_limit.map(|it| it << 20));
            assert_eq!(bytes, Some(budget << 20), "{pod_limit:?}");
        }
        assert_eq!(
            MemoryArgs::default().budget_bytes(Some(224 << 20)),
            Some(144 << 20)
        );
    }
}
