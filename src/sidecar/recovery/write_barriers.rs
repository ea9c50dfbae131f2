//! Remembers which write a response or a frame depends on, so that renewals need not wait for unrelated ones.

use std::collections::HashMap;
use std::time::Duration;

use super::record::{SavedPhase, SavedRecord};
use sidelock_table::id::{ClaimId, Generation, SessionKey};

/// Counts the steps that have made records. A barrier is passed when all records up to its number are written.
pub type Barrier = u64;

/// Has an entry for each live claim, and for each attempt whose record is unwritten.
#[derive(Default)]
pub(super) struct WriteBarriers {
    session: Option<(SessionKey, Generation)>,
    session_barrier: Barrier,
    /// With the TTL of a holder; `None` for a claim that waits.
    claims: HashMap<ClaimId, (Option<Duration>, Barrier)>,
    attempts: HashMap<ClaimId, Barrier>,
}

impl WriteBarriers {
    pub fn on_queued(&mut self, record: &SavedRecord, barrier: Barrier) {
        match record {
            SavedRecord::Session(session, _) => {
                let session = Some((session.key, session.generation));
                if self.session != session {
                    (self.session, self.session_barrier) = (session, barrier);
                }
            }
            SavedRecord::Claim(claim) => match claim.phase {
                SavedPhase::Queued => self.on_live_claim(&claim.id, None, barrier),
                SavedPhase::Held { .. } => self.on_live_claim(&claim.id, Some(claim.ttl), barrier),
                SavedPhase::Ended(_) => _ = self.claims.remove(&claim.id),
            },
            SavedRecord::ClaimRemoved(id) => _ = self.claims.remove(id),
            SavedRecord::Attempt(id, _) => _ = self.attempts.insert(id.clone(), barrier),
            SavedRecord::LatestTokens(..) => {}
        }
    }

    /// Only a new claim, a grant and a longer TTL count. A later process makes up for a renewal that it does not find:
    /// see [`super::record::SavedState::assume_renewed`].
    fn on_live_claim(&mut self, id: &ClaimId, ttl: Option<Duration>, barrier: Barrier) {
        let before = self.claims.get(id).filter(|(before, _)| ttl <= *before);
        let barrier = before.map_or(barrier, |(_, barrier)| *barrier);
        self.claims.insert(id.clone(), (ttl, barrier));
    }

    pub fn on_written(&mut self, written: Barrier) {
        self.attempts.retain(|_, barrier| *barrier > written);
    }

    /// Before this, no frame may open the session.
    pub fn of_session(&self) -> Barrier {
        self.session_barrier
    }

    /// Before this, no app may learn that the claim is live.
    pub fn of_claim(&self, id: &ClaimId) -> Barrier {
        let claim = self.claims.get(id).map(|(_, barrier)| barrier);
        claim.max(self.attempts.get(id)).copied().unwrap_or(0)
    }
}
