//! The records of the state directory, and the state that they add up to. It has only what a later process cannot get
//! from the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::claims::claim::ClaimOutcome;
use crate::cluster_client::cluster_identity::ClusterLineage;
use crate::service::ClaimRequest;
use sidelock_config::limits::SESSION_TTL_MAX;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::Mode;
use sidelock_table::command::DelegationReturn;
use sidelock_table::id::{ClaimId, Generation, Seq, SessionId, SessionKey, Token};

/// The data with which a process attaches to the session of an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavedSession {
    /// The cluster finds the session by this key.
    pub key: SessionKey,
    /// Counts the processes that have used the session.
    pub generation: Generation,
    /// The session id, once the session is open.
    pub id: Option<SessionId>,
}

/// A claim. Times count from the boot of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedClaim {
    /// The app's id.
    pub id: ClaimId,
    /// The request.
    pub request: ClaimRequest,
    /// W3C trace id of the request, or empty.
    pub trace_id: Arc<str>,
    /// The app's present lease.
    pub ttl: Duration,
    /// Whether the claim keeps waiting without a connection.
    pub queue: bool,
    /// When the claim was requested.
    pub requested_at: Instant,
    /// How long it waited.
    pub waited: Option<Duration>,
    /// Number of the last event.
    pub revision: u64,
    /// Number of the claim in the cluster.
    pub seq: Option<Seq>,
    /// The delegation under which it was granted.
    pub delegation_seq: Option<Seq>,
    /// Whether the claim was granted without a request to the cluster.
    pub granted_locally: bool,
    /// Whether an open stream keeps the claim alive.
    pub is_bound: bool,
    /// A value to publish once the claim is granted.
    pub unpublished_value: Option<Arc<str>>,
    /// The phase.
    pub phase: SavedPhase,
}

/// The phase of a saved claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SavedPhase {
    /// Waiting, as far as the app knows.
    Queued,
    /// Granted, and the app was notified.
    Held {
        /// One for each lock.
        tokens: Vec<Token>,
        /// When the app was notified.
        since: Instant,
        /// End of the app's lease.
        until: Instant,
    },
    /// Ended, and remembered.
    Ended(ClaimOutcome),
}

/// The latest tokens that were used under a delegation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LatestTokens {
    /// The latest of all.
    pub any: Option<Token>,
    /// The latest of an exclusive claim.
    pub exclusive: Option<Token>,
}

/// A record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SavedRecord {
    /// The present session, and its cluster.
    Session(SavedSession, ClusterLineage),
    /// The present state of a claim.
    Claim(Box<SavedClaim>),
    /// The claim is forgotten.
    ClaimRemoved(ClaimId),
    /// The latest tokens of this delegation.
    LatestTokens(Seq, LatestTokens),
    /// A request for a durable claim whose grant has reached no app. `None` once nothing is left to give back.
    Attempt(ClaimId, Option<u64>),
}

/// The state that all records add up to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedState {
    /// The cluster. Its id is empty if it was not known yet.
    pub lineage: ClusterLineage,
    /// The session, if there was one.
    pub session: Option<SavedSession>,
    /// The claims.
    pub claims: BTreeMap<ClaimId, SavedClaim>,
    /// The latest tokens of each delegation.
    pub latest_tokens: BTreeMap<Seq, LatestTokens>,
    /// See [`SavedRecord::Attempt`].
    pub attempts: BTreeMap<ClaimId, u64>,
}

impl LatestTokens {
    /// The return of the delegation under which these tokens were used, without any claims.
    pub fn into_return(self, delegation: Seq) -> DelegationReturn {
        DelegationReturn {
            delegation,
            newest_token: self.any,
            newest_exclusive_token: self.exclusive,
            grant_count: 0,
            retained: Vec::new(),
            ended: Vec::new(),
            has_more: false,
            sent_at_ms: 0,
        }
    }

    /// A token was used by a claim in this mode.
    pub fn record(&mut self, token: Token, mode: Mode) {
        self.any = self.any.max(Some(token));
        if mode == Mode::Exclusive {
            self.exclusive = self.exclusive.max(Some(token));
        }
    }
}

impl SavedState {
    /// The earlier process may have renewed any holder until its end without saving that. No renewal was safe for longer
    /// than the claim's TTL, or than a session lasts.
    pub fn assume_renewed(&mut self, now: Instant) {
        if mutants::is_active(Mutant::UnsavedRenewalsIgnored) {
            return;
        }
        for claim in self.claims.values_mut() {
            if let SavedPhase::Held { until, .. } = &mut claim.phase {
                *until = (*until).max(now + claim.ttl.min(SESSION_TTL_MAX));
            }
        }
    }

    /// Applies a record.
    pub fn apply(&mut self, record: SavedRecord) {
        match record {
            SavedRecord::Session(session, lineage) => {
                self.lineage = lineage;
                // Numbers of claims and delegations mean nothing in another session.
                let is_another = |before: SavedSession| {
                    before.key != session.key || (before.id.is_some() && before.id != session.id)
                };
                if self.session.is_some_and(is_another) {
                    self.latest_tokens.clear();
                    for claim in self.claims.values_mut() {
                        (claim.seq, claim.delegation_seq) = (None, None);
                    }
                }
                self.session = Some(session);
            }
            SavedRecord::Claim(claim) => {
                if let (Some(under), SavedPhase::Held { tokens, .. }, [lock]) = (
                    claim.delegation_seq,
                    &claim.phase,
                    claim.request.locks.as_slice(),
                ) {
                    let latest = self.latest_tokens.entry(under).or_default();
                    tokens
                        .iter()
                        .for_each(|token| latest.record(*token, lock.mode));
                }
                self.claims.insert(claim.id.clone(), *claim);
            }
            SavedRecord::Attempt(id, Some(attempt)) => _ = self.attempts.insert(id, attempt),
            SavedRecord::Attempt(id, None) => _ = self.attempts.remove(&id),
            SavedRecord::ClaimRemoved(id) => {
                self.claims.remove(&id);
            }
            SavedRecord::LatestTokens(delegation, newest) => {
                self.latest_tokens.insert(delegation, newest);
            }
        }
    }
}
