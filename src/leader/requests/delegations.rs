//! The table does not know the local claims of a delegated lock. Before a read, the sidecars must report them.

use std::time::Duration;

use super::wait::{Wait, Watched};
use crate::state::Role;
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::effect::Effect;
use sidelock_table::id::{LockName, Revision, Token};

/// Time for sidecars to report the local claims of their delegations.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// A sidecar that has not answered gets the request again after this time. It may have reconnected, and an event on its old
/// stream is lost.
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The lock is delegated to a sidecar that has not reported its local claims in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnresolvedDelegation;

pub struct Resolution {
    locks: Vec<LockName>,
    /// Later delegations need no request: they were granted during the read, when the table had all claims of their locks.
    revision: Revision,
    /// Set if the read only verifies this token.
    token: Option<Token>,
    deadline: Instant,
}

impl Resolution {
    pub fn begin(now: Instant, role: Role, table: &Table, locks: Vec<LockName>) -> Self {
        let deadline = now + role.slow_commit_timeout.unwrap_or(RESOLVE_TIMEOUT);
        let revision = table.counters().revision;
        Self {
            locks,
            revision,
            token: None,
            deadline,
        }
    }

    /// Leaves the delegations alone that cannot change whether this token is current, because their sidecars may be dead.
    pub fn for_token(self, token: Option<Token>) -> Self {
        Self { token, ..self }
    }

    /// The next round of requests. `None` once all delegations from before [`Self::begin`] are back.
    ///
    /// # Errors
    /// If a sidecar does not answer within a second, or within some seconds while the cluster is slow.
    pub fn next_round(
        &self,
        now: Instant,
        table: &Table,
    ) -> Result<Option<Wait>, UnresolvedDelegation> {
        let delegations_of = |name: &LockName| {
            let mut delegations = table.delegations_up_to(name, self.revision);
            if let Some(token) = self.token {
                table.keep_delegations_for_token(name, token, &mut delegations);
            }
            delegations
        };
        // Watching one lock is enough: all sidecars are asked in each round, and rounds repeat until none is left.
        let is_delegated = |name: &&LockName| !delegations_of(name).is_empty();
        let Some(first) = self.locks.iter().find(is_delegated) else {
            return Ok(None);
        };
        if now >= self.deadline {
            return Err(UnresolvedDelegation);
        }
        let delegations = self.locks.iter().flat_map(delegations_of);
        let requests = delegations.map(|claim| Effect::ResolveRequested { claim });
        Ok(Some(Wait {
            subject: Watched::Lock(first.clone()),
            until: self.deadline.min(now + RESOLVE_RETRY_INTERVAL),
            events: requests.collect(),
        }))
    }
}
