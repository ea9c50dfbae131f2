//! Creates the records for the state directory, and restores a lock manager from them.

use crate::claims::claim::Claim;
use crate::cluster_client::cluster_identity::ClusterLineage;
use crate::ids::ClaimKey;
use crate::lock_manager::state::{LockManager, LockManagerConfig};
use crate::recovery::claim_record::{load_claim, save_claim};
use crate::recovery::record::{SavedClaim, SavedPhase, SavedRecord, SavedState};
use crate::recovery::resume::InheritedState;
use crate::recovery::snapshot_draft::SnapshotSource;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;
use sidelock_table::id::ClaimId;

/// A new state file has the locks and tokens of ended claims up to this size. Of older ones, it has only the ids: a
/// busy pod ends thousands of claims in the minute for which they are remembered, and an earlier injector gave the
/// directory only 1 MiB.
const ENDED_CLAIMS_BYTES_MAX: usize = 64 << 10;

impl LockManager {
    /// A lock manager that continues where an earlier process has ended.
    pub fn resume(config: LockManagerConfig, saved: SavedState, now: Instant) -> Self {
        let mut manager = Self::new(config, now);
        manager.recovery.set_lineage(saved.lineage);
        // Without a session, nothing can have been granted under it.
        if let Some(session) = saved.session.filter(|session| session.id.is_some()) {
            manager.session.resume(session, now);
            manager.recovery.inherit(InheritedState {
                latest_tokens: saved.latest_tokens,
            });
            let mut claims: Vec<SavedClaim> = saved.claims.into_values().collect();
            // The oldest ended claims are the first to be forgotten.
            claims.sort_by_key(|claim| claim.requested_at);
            for claim in claims {
                manager.claims.insert(load_claim(claim, now));
            }
        }
        for (id, attempt) in saved.attempts {
            manager.resume_attempt(now, &id, attempt);
        }
        manager
    }

    /// A durable claim that was saved goes on waiting. The callers of all other requests have lost their connections.
    fn resume_attempt(&mut self, now: Instant, id: &ClaimId, attempt: u64) {
        self.give_backs.register(id, attempt);
        let key = self.claims.key_of(id);
        match key.filter(|key| self.claims.live_lease(*key).is_some()) {
            Some(key) => self.claims.start_attempt(key, attempt),
            None => self
                .give_backs
                .start(now, id, EndCause::GrantTooLate, false),
        }
    }

    /// The cluster. Its id is empty if it is not known yet.
    pub fn lineage(&self) -> &ClusterLineage {
        self.recovery.lineage()
    }

    /// A later process must not use another cluster, unless it is a successor of this one.
    pub fn set_lineage(&mut self, lineage: ClusterLineage) {
        self.recovery.set_lineage(lineage);
    }

    /// The changes since the last call. They must be written before anybody learns of the changes.
    pub fn take_records(&mut self) -> Vec<SavedRecord> {
        let session = self.recovery.session_record(self.session.lease().saved());
        let mut records: Vec<SavedRecord> = session.into_iter().collect();
        self.claims.take_unsaved(&mut records);
        records.append(&mut self.give_backs.take_unsaved());
        records
    }

    /// Everything that a new state file must have.
    pub fn snapshot_records(&self, now: Instant) -> Vec<SavedRecord> {
        let claims = self
            .claims
            .iter()
            .filter_map(|(_, claim)| save_claim(claim));
        let claims = claims.map(|claim| SavedRecord::Claim(Box::new(claim)));
        // The record of a claim replaces that of a tombstone with its id.
        self.head_records(now).chain(claims).collect()
    }
}

impl SnapshotSource for LockManager {
    fn claims_after(&self, key: Option<ClaimKey>) -> impl Iterator<Item = (ClaimKey, &Claim)> {
        self.claims.after_key(key)
    }

    fn head_records(&self, now: Instant) -> impl Iterator<Item = SavedRecord> {
        let delegations = self.delegations.iter();
        let delegations = delegations.filter_map(|(_, lock)| lock.delegation());
        let latest_tokens =
            delegations.map(|it| SavedRecord::LatestTokens(it.seq, it.latest_tokens));
        let mut bytes_left = ENDED_CLAIMS_BYTES_MAX;
        let ended = self.claims.latest_tombstones(now);
        let ended = ended
            .filter_map(|claim| save_claim(&claim))
            .map(move |mut claim| {
                bytes_left = bytes_left.saturating_sub(locks_bytes(&claim));
                if bytes_left == 0 {
                    claim.request.locks.clear();
                    if let SavedPhase::Ended(outcome) = &mut claim.phase {
                        outcome.tokens.clear();
                    }
                }
                claim
            });
        let session = SavedRecord::Session(self.session.lease().saved(), self.lineage().clone());
        std::iter::once(session)
            .chain(latest_tokens)
            .chain(self.give_backs.records())
            .chain(self.recovery.inherited_records())
            .chain(ended.map(|claim| SavedRecord::Claim(Box::new(claim))))
    }
}

fn locks_bytes(claim: &SavedClaim) -> usize {
    let locks = &claim.request.locks;
    let names = locks.iter().map(|lock| lock.name.as_str().len());
    names.sum::<usize>() + 16 * locks.len() + 64
}
