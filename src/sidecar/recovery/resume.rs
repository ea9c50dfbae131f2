//! The state that this process has inherited from an earlier one, and the session in the state directory.

use std::collections::BTreeMap;

use super::record::{LatestTokens, SavedRecord, SavedSession};
use crate::cluster_client::cluster_identity::ClusterLineage;
use sidelock_table::id::Seq;

/// The part of the recovery state that belongs to no claim.
#[derive(Debug, Default)]
pub struct Recovery {
    /// Whether the sidecar has a state directory.
    is_enabled: bool,
    /// The cluster. Its id is empty if it is not known yet.
    lineage: ClusterLineage,
    /// The session and its cluster, as they were last saved.
    last_session: Option<(SavedSession, ClusterLineage)>,
    inherited: Option<InheritedState>,
}

/// The knowledge of an earlier process. This process compares it with the cluster's list when it first attaches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InheritedState {
    /// The latest tokens that were used under each delegation.
    pub latest_tokens: BTreeMap<Seq, LatestTokens>,
}

impl Recovery {
    /// Nothing is inherited. `is_enabled` is whether the sidecar has a state directory.
    pub fn new(is_enabled: bool) -> Self {
        Self {
            is_enabled,
            ..Self::default()
        }
    }

    /// Whether the sidecar has a state directory.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Takes over from an earlier process.
    pub fn inherit(&mut self, state: InheritedState) {
        self.inherited = Some(state);
    }

    /// The inherited state, once. From then on it is settled.
    pub fn take_inherited(&mut self) -> Option<InheritedState> {
        self.inherited.take()
    }

    /// Whether the inherited state was not compared with the cluster's list yet.
    pub fn is_pending(&self) -> bool {
        self.inherited.is_some()
    }

    pub fn lineage(&self) -> &ClusterLineage {
        &self.lineage
    }

    pub fn set_lineage(&mut self, lineage: ClusterLineage) {
        self.lineage = lineage;
    }

    /// A record of the session, if it or its cluster has changed since the last call.
    pub fn session_record(&mut self, session: SavedSession) -> Option<SavedRecord> {
        let is_saved = |(last, lineage): &(SavedSession, ClusterLineage)| {
            *last == session && *lineage == self.lineage
        };
        if !self.is_enabled || self.last_session.as_ref().is_some_and(is_saved) {
            return None;
        }
        self.last_session = Some((session, self.lineage.clone()));
        Some(SavedRecord::Session(session, self.lineage.clone()))
    }

    /// Records of the inherited delegations, for a new state file.
    pub fn inherited_records(&self) -> impl Iterator<Item = SavedRecord> {
        let latest = self.inherited.iter().flat_map(|it| &it.latest_tokens);
        latest.map(|(delegation, tokens)| SavedRecord::LatestTokens(*delegation, *tokens))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidelock_table::id::{Generation, SessionKey};

    #[test]
    fn a_session_is_saved_when_it_has_changed() {
        let session = SavedSession {
            key: SessionKey(1),
            generation: Generation(1),
            id: None,
        };
        let mut recovery = Recovery::new(true);
        assert!(recovery.session_record(session).is_some());
        assert!(recovery.session_record(session).is_none());
        let next = SavedSession {
            generation: Generation(2),
            ..session
        };
        assert!(recovery.session_record(next).is_some());
        assert!(Recovery::new(false).session_record(session).is_none());
    }
}
