//! Stops the grants that a session would get without a new request, once its stream may not take their locks any more: refuses
//! its waiters, and asks for its delegations. Holders stay.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use crate::auth::access::Rights;
use crate::entries::proposer::{RequestFailure, RequestOrigin};
use crate::replica::replicated_table::ReplicatedTable;
use sidelock_leader::requests::rights::first_denied;
use sidelock_table::apply::denial::GrantSource;
use sidelock_table::command::Command;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Seq, SessionId};
use sidelock_table::version::Feature;

/// Claims that are read under the table's lock at once, and then proposed together.
const PAGE_CLAIMS_MAX: usize = 256;
/// Between two passes: the time for a sidecar to return its delegations.
const PASS_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct RightsReview {
    pub(super) table: ReplicatedTable,
    pub(super) session: SessionId,
    pub(super) rights: Rights,
    pub(super) origin: RequestOrigin,
}

impl RightsReview {
    /// For a stream that has just attached. The rights may have changed while the session had none, or another leader.
    pub(super) async fn run(self) {
        // A waiter can become a delegation before it is refused, and a sidecar ignores a request that overtakes its grant.
        while self.pass().await {
            sleep(PASS_PAUSE).await;
        }
    }

    /// For a stream whose rights have changed. Claims that were checked before may still wait for their log entry.
    pub(super) async fn run_after_change(self) {
        self.pass().await;
        // The commands of a sidecar are applied in order, and this one is harmless in every version of the table.
        let barrier = || {
            self.table
                .proposer()
                .propose(Command::ServeQueues, &self.origin)
        };
        while let Err(RequestFailure::Overloaded) = barrier().await {
            sleep(PASS_PAUSE).await;
        }
        self.run().await;
    }

    /// Returns whether it has found something to stop.
    async fn pass(&self) -> bool {
        let mut after = ClaimRef {
            session: self.session,
            seq: Seq(0),
        };
        let mut has_found = false;
        loop {
            let (page, can_deny) = self.table.reader().read(|table| {
                let page = table.grant_sources_after(after, PAGE_CLAIMS_MAX);
                (page, table.has(Feature::DeniedWaiters))
            });
            let Some(last) = page.last() else {
                return has_found;
            };
            after = last.claim;
            let stoppable = page.iter().filter(|it| it.is_delegation || can_deny);
            let stopped = join_all(stoppable.map(|it| self.stop_if_denied(it))).await;
            has_found |= stopped.contains(&true);
            tokio::task::yield_now().await;
        }
    }

    async fn stop_if_denied(&self, source: &GrantSource) -> bool {
        let Some(lock) = first_denied(&self.rights, &source.locks) else {
            return false;
        };
        let (claim, lock) = (source.claim, lock.clone());
        if source.is_delegation {
            // Unlike after a recall, the sidecar returns the lock at once. Its holders go on, and its waiters ask the cluster.
            let request = Effect::ResolveRequested { claim };
            self.table.dispatcher().streams().send_event(&request);
        } else {
            // After a failure, the next pass finds the claim again.
            let denial = Command::DenyWaiter { claim, lock };
            drop(self.table.proposer().propose(denial, &self.origin).await);
        }
        true
    }
}
