//! Gathers the contents of a new state file over many steps of the lock manager. In one step, 200,000 claims would take 0.3 s of CPU.
//! On a busy machine that is seconds, in which the sidecar reads no reply and then reports a silent leader.

use super::claim_record::save_claim;
use super::record::SavedRecord;
use super::state_dir::{encode_records, encode_records_into};
use crate::claims::claim::Claim;
use crate::ids::ClaimKey;
use sidelock_platform::clock::Instant;

/// Claims that one step copies, in about a millisecond.
pub const STEP_CLAIMS_MAX: usize = 1_024;

/// The state that a new file must have.
pub trait SnapshotSource {
    /// All records except those of [`Self::claims_after`], which follow them in the file.
    fn head_records(&self, now: Instant) -> impl Iterator<Item = SavedRecord>;

    /// By key. With `None`, all claims.
    fn claims_after(&self, key: Option<ClaimKey>) -> impl Iterator<Item = (ClaimKey, &Claim)>;
}

#[derive(Debug, Default)]
pub struct SnapshotDraft {
    /// The copied claims and the records of the steps in between, in their order. The last record of a claim counts.
    body: Vec<u8>,
    last_copied: Option<ClaimKey>,
    is_complete: bool,
}

impl SnapshotDraft {
    /// Adds the records of a step, and copies more claims. Call it for every step until [`Self::finish`].
    pub fn advance(&mut self, records: &[SavedRecord], source: &impl SnapshotSource) {
        // The head will have the newest session, and an older one behind it would void the head's tokens.
        if records
            .iter()
            .any(|it| matches!(it, SavedRecord::Session(..)))
        {
            *self = Self::default();
        }
        if self.last_copied.is_some() {
            encode_records_into(&mut self.body, records);
        }
        self.is_complete = self.copy_claims(source, STEP_CLAIMS_MAX) < STEP_CLAIMS_MAX;
    }

    /// Whether [`Self::finish`] has no claims left to copy.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The encoded records. The head is made last, because a claim can become a tombstone before its turn.
    pub fn finish(mut self, now: Instant, source: &impl SnapshotSource) -> Vec<u8> {
        self.copy_claims(source, usize::MAX);
        self.body
            .splice(..0, encode_records(source.head_records(now)));
        self.body
    }

    fn copy_claims(&mut self, source: &impl SnapshotSource, count_max: usize) -> usize {
        let mut count = 0;
        for (key, claim) in source.claims_after(self.last_copied).take(count_max) {
            let record = save_claim(claim).map(|it| SavedRecord::Claim(Box::new(it)));
            encode_records_into(&mut self.body, record);
            self.last_copied = Some(key);
            count += 1;
        }
        count
    }
}
