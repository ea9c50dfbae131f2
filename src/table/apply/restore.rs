//! Builds the first table of a new cluster: from a backup, or from nothing but a token floor.
//!
//! The old cluster may have gone on after the backup, and its sidecars may still rely on what it granted them. So all
//! sessions end, every later token is greater than all that the old cluster can have granted, and nobody is granted a
//! lock until the leases of the old sessions are certainly over.

use std::sync::Arc;

use crate::claim::EndCause;
use crate::collections::holders::Holder;
use crate::command::{Closure, Command};
use crate::durable::lease::Lease;
use crate::id::{ClaimRef, RenewalNumber, Revision, Token};
use crate::state::lock_table::{ClaimStage, Origin, Table};
use crate::token_floor::TokenFloor;
use crate::version;
use sidelock_mutants::{self as mutants, Mutant};

/// How many clusters [`Origin::predecessors`] names. The first one stays, because sidecars recognize related clusters by it.
const PREDECESSORS_MAX: usize = 16;
/// The prefix of all lock names.
pub(crate) const ALL_LOCKS: &str = "";

/// How a cluster continues from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestorePoint {
    /// The id of the cluster that made the backup.
    pub predecessor: Arc<str>,
    /// All tokens, revisions and log indexes of the new cluster are greater.
    pub floor: u64,
    /// See [`Origin::clock_lead`].
    pub clock_lead: u64,
    /// How long nobody is granted a lock, in milliseconds.
    pub quarantine_ms: u32,
}

impl Table {
    /// The first table of a cluster that has no backup, but must grant only tokens above a floor.
    pub fn above(start: TokenFloor) -> Self {
        let mut table = Self::default();
        // The first nodes have this version, and earlier ones would drop an origin without predecessors.
        table.raise_version(version::NEWEST);
        table.counters.last_token = start.floor;
        // Another lock service may have granted any smaller token for any lock.
        table.counters.newest_forgotten_token = start.floor;
        table.origin.clock_lead = start.clock_lead;
        table.origin.creation_floor = start.floor;
        table
    }

    /// Makes this the first table of a new cluster, with `point.floor` as its log index.
    pub fn restore(&mut self, point: &RestorePoint) {
        self.raise_counters(point.floor);
        // The first nodes have this version, and earlier ones may not know what a restore leaves behind.
        self.raise_version(version::NEWEST);
        let predecessors = &mut self.origin.predecessors;
        predecessors.push(point.predecessor.clone());
        let surplus = predecessors.len().saturating_sub(PREDECESSORS_MAX);
        predecessors.drain(1..1 + surplus);
        self.origin.clock_lead = point.clock_lead;
        self.start_quarantine(point.quarantine_ms);
        self.end_all_sessions(point.floor);
        while self.has_deferred_queues() {
            self.apply(point.floor, &Command::ServeQueues);
        }
        let durable: Vec<ClaimRef> = self.leases.iter().map(|(claim, _)| claim).collect();
        for claim in durable {
            self.restart_lease(claim);
        }
        self.forget_free_locks();
        self.outdate_delayed_tokens();
        if !mutants::is_active(Mutant::RestoredSlotsOpen) {
            // Since the backup, the slots may have moved to other clusters, which an operator must ask first.
            self.leave_all_slots();
        }
        self.origin.restored_at = self.next_revision();
    }

    fn raise_counters(&mut self, floor: u64) {
        let counters = &mut self.counters;
        if !mutants::is_active(Mutant::RestoredTokensRepeat) {
            counters.last_token = counters.last_token.max(floor);
        }
        counters.revision = counters.revision.max(Revision(floor));
    }

    /// If an operator had closed all locks, they stay closed until the operator opens them.
    fn start_quarantine(&mut self, quarantine_ms: u32) {
        if quarantine_ms == 0 || mutants::is_active(Mutant::GrantInQuarantine) {
            return;
        }
        let since = self.next_revision();
        self.closures.entry(ALL_LOCKS.into()).or_insert(Closure {
            reason:
                "the cluster was restored from a backup, and earlier holders may still be working"
                    .into(),
            operator: "sidelock core --restore".into(),
            grace_ms: quarantine_ms,
            reopens: true,
            since,
            ..Closure::default()
        });
    }

    fn end_all_sessions(&mut self, log_index: u64) {
        if mutants::is_active(Mutant::OldSessionRestored) {
            return;
        }
        for pending in std::mem::take(&mut self.pending_consents).values() {
            self.claim_counts.remove(&pending.quotas());
        }
        self.sessions_by_key.clear();
        // All at once, so that the end of one session grants nothing to another.
        self.ended_sessions = self.sessions.keys().copied().collect();
        for session in self.sessions.values_mut() {
            session.end_cause.get_or_insert(EndCause::ClusterRestored);
        }
        while let Some(session) = self.sessions.keys().next().copied() {
            let renewal = RenewalNumber(0);
            self.apply(log_index, &Command::Expire { session, renewal });
        }
    }

    /// Somebody else may have held the locks of a durable claim since the backup. So it gets new tokens, which its app
    /// learns with the next renewal, and its whole time.
    fn restart_lease(&mut self, claim_ref: ClaimRef) {
        let revision = self.next_revision();
        let (Some(claim), Some(lease)) = (
            self.claims.get_mut(&claim_ref),
            self.leases.get(claim_ref).cloned(),
        ) else {
            return;
        };
        let ClaimStage::Holding {
            tokens, granted_at, ..
        } = &mut claim.stage
        else {
            return;
        };
        if let Some(block) = self.counters.reserve_tokens(claim.locks.len() as u64) {
            *tokens = block.tokens().collect::<Arc<[Token]>>();
        }
        *granted_at = revision;
        for (request, token) in claim.locks.iter().zip(tokens.iter()) {
            if let Some(lock) = self.locks.get_mut(&request.name)
                && let Some(holder) = lock.holders.remove(&claim_ref)
            {
                let token = *token;
                lock.holders.insert(Holder { token, ..holder });
                lock.newest_tokens.record_grant(request.mode, token);
                lock.revision = revision;
            }
        }
        let lease = Lease {
            // What sidecars remember of the last renewal does not count any more.
            number: RenewalNumber(lease.number.0 + 1),
            renewed_at: revision,
            clock_ms: self.clock_after_step(),
            changed_at: revision,
            ..lease
        };
        self.leases.insert(claim_ref, lease);
    }

    /// The old cluster may have granted any of these locks once more, so none of their tokens is current.
    fn forget_free_locks(&mut self) {
        let free_locks = std::mem::take(&mut self.free_locks);
        for (_, name) in free_locks.teams().flat_map(|(_, locks)| locks) {
            self.locks.remove(name);
            self.placement.unindex_lock(name);
        }
        self.counters.newest_forgotten_token = self.counters.last_token;
    }

    /// A lock in its lock-delay has no holder either, but cannot be forgotten.
    fn outdate_delayed_tokens(&mut self) {
        let unheld = self
            .locks_after(None)
            .filter(|(_, lock)| lock.holders.is_empty());
        let names: Vec<_> = unheld.map(|(name, _)| name.clone()).collect();
        for name in names {
            if let Some(lock) = self.locks.get_mut(&name) {
                lock.newest_tokens.exclusive = None;
            }
        }
    }
}

impl Origin {
    /// The operator's floor for a restore of this cluster. A flag that has stayed since the creation is none: it says nothing
    /// about the tokens since then, so it must not switch off the checks of the clock.
    pub fn floor_for_restore(&self, given: Option<u64>) -> Option<u64> {
        given.filter(|floor| self.creation_floor == 0 || *floor != self.creation_floor)
    }

    /// Whether a durable claim was last renewed before the cluster was restored.
    pub(crate) fn is_before_restore(&self, lease: &Lease) -> bool {
        lease.renewed_at < self.restored_at
    }
}
