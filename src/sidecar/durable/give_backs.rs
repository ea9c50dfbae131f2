//! Requests for durable claims that must be undone unless their grant reaches an app.
//!
//! A request is registered, and saved, before it is sent. So a later process undoes it even after `kill -9`. A give-back has
//! no deadline: a request can commit at the end of an outage of any length, and its lease begins only then.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;

use crate::recovery::record::SavedRecord;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;
use sidelock_table::command::DurableRelease;
use sidelock_table::id::ClaimId;
use sidelock_table::team::Team;

/// Has at most one request for each id. The next request with the id waits until the earlier one is undone.
#[derive(Debug)]
pub struct GiveBacks {
    /// The attempt of each request whose app still waits for it.
    open: BTreeMap<ClaimId, u64>,
    /// Give-backs that the cluster has not confirmed.
    pending: BTreeMap<ClaimId, DurableRelease>,
    /// When to send those that are not under way.
    unsent: BTreeSet<(Instant, ClaimId)>,
    /// `None` without a state directory.
    unsaved: Option<Vec<SavedRecord>>,
    attempt_rng: StdRng,
}

impl GiveBacks {
    pub fn new(is_persistent: bool, attempt_rng: StdRng) -> Self {
        Self {
            open: BTreeMap::new(),
            pending: BTreeMap::new(),
            unsent: BTreeSet::new(),
            unsaved: is_persistent.then(Vec::new),
            attempt_rng,
        }
    }

    /// See [`sidelock_table::command::Take::attempt`].
    pub fn new_attempt(&mut self) -> u64 {
        self.attempt_rng.random()
    }

    /// A request is about to be sent.
    pub fn register(&mut self, id: &ClaimId, attempt: u64) {
        self.open.insert(id.clone(), attempt);
        self.save(id, Some(attempt));
    }

    /// A registered request needs no give-back: an app gets its grant, or it has made no claim.
    pub fn dismiss(&mut self, id: &ClaimId) {
        if self.open.remove(id).is_some() {
            self.save(id, None);
        }
    }

    /// Undoes the request with this id, if one is registered.
    /// With `is_unused`, its app has given the claim up, and renewals do not keep it.
    pub fn start(&mut self, now: Instant, id: &ClaimId, cause: EndCause, is_unused: bool) {
        let Some(attempt) = self.open.remove(id) else {
            return;
        };
        let release = DurableRelease {
            team: Team::default(),
            id: id.clone(),
            attempt: Some(attempt),
            cause,
            is_unused,
            checked_claim: None,
        };
        self.pending.insert(id.clone(), release);
        self.send_at(now, id.clone());
    }

    pub fn send_at(&mut self, at: Instant, id: ClaimId) {
        self.unsent.insert((at, id));
    }

    /// The cluster has applied a give-back.
    pub fn finish(&mut self, id: &ClaimId) {
        if self.pending.remove(id).is_some() {
            self.save(id, None);
        }
    }

    pub fn is_pending(&self, id: &ClaimId) -> bool {
        self.pending.contains_key(id)
    }

    pub fn pending_attempt(&self, id: &ClaimId) -> Option<u64> {
        self.pending.get(id)?.attempt
    }

    pub fn pending_count(&self) -> u64 {
        self.pending.len() as u64
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.unsent.first().map(|(at, _)| *at)
    }

    /// The next give-back to send. The caller must call [`Self::finish`] or [`Self::send_at`] for it.
    pub fn pop_due(&mut self, now: Instant) -> Option<DurableRelease> {
        self.next_deadline().filter(|at| *at <= now)?;
        let (_, id) = self.unsent.pop_first()?;
        self.pending.get(&id).cloned()
    }

    /// The changes since the last call, for the state directory.
    pub fn take_unsaved(&mut self) -> Vec<SavedRecord> {
        self.unsaved
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// The records for a new state file.
    pub fn records(&self) -> impl Iterator<Item = SavedRecord> {
        let open = self.open.iter().map(|(id, attempt)| (id, Some(*attempt)));
        let pending = self.pending.iter().map(|(id, it)| (id, it.attempt));
        open.chain(pending)
            .map(|(id, attempt)| SavedRecord::Attempt(id.clone(), attempt))
    }

    fn save(&mut self, id: &ClaimId, attempt: Option<u64>) {
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.push(SavedRecord::Attempt(id.clone(), attempt));
        }
    }
}
