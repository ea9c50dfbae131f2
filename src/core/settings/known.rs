//! What this node knows of the settings of the other members. The part about voters is stored, so that a node that restarts
//! without rules knows at once that it lacks them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use super::eligibility::{Obstacle, Voters};
use super::setting::{OwnSettings, Setting};
use crate::auth::issuer_keys::IssuerKeys;
use crate::storage::data_dir::Storage;
use crate::storage::error::StorageError;
use sidelock_wire::disk::{VoterReport, VoterSettings};
use sidelock_wire::v1::NodeSettings;

/// Clones share the knowledge.
#[derive(Clone)]
pub struct KnownSettings(Arc<KnownSettingsInner>);

struct KnownSettingsInner {
    own: OwnSettings,
    storage: Storage,
    state: Mutex<SettingsState>,
    obstacle: watch::Sender<Option<Obstacle>>,
}

struct SettingsState {
    voters: VoterSettings,
    /// `voters` as the disk has it.
    stored: VoterSettings,
    /// The members that have answered their last call, by Raft id.
    answers: BTreeMap<u64, NodeSettings>,
}

impl KnownSettings {
    /// # Errors
    /// If the stored settings cannot be read.
    pub fn load(own: OwnSettings, storage: Storage) -> Result<Self, StorageError> {
        let stored = storage.voter_settings()?;
        let known = Self(Arc::new(KnownSettingsInner {
            own,
            storage,
            state: Mutex::new(SettingsState {
                voters: stored.clone(),
                stored,
                answers: BTreeMap::new(),
            }),
            obstacle: watch::Sender::new(None),
        }));
        known.publish_obstacle();
        Ok(known)
    }

    /// Whether callers have identities. Only then can settings keep a node from leading.
    pub fn controls_access(&self) -> bool {
        self.0.own.access_control.credentials.is_some()
    }

    /// This node's settings, as it reports them to the others.
    pub fn own(&self) -> NodeSettings {
        let own = self.0.own.describe();
        NodeSettings {
            rules_in_force: Setting::Rules.is_set_in(&own) && self.state().voters.require_rules,
            ..own
        }
    }

    /// Why this node may not become the leader.
    pub fn obstacle(&self) -> Option<Obstacle> {
        self.0.obstacle.borrow().clone()
    }

    /// Why this node turns away sidecars that it is set up to admit, even if no majority could replace it.
    pub fn admission_obstacle(&self) -> Option<Obstacle> {
        Obstacle::to_admission(&self.0.own.describe())
    }

    /// The keys for tokens, if this node gets them by OIDC discovery.
    pub fn issuer_keys(&self) -> Option<&Arc<IssuerKeys>> {
        self.0.own.access_control.issuer_keys()
    }

    /// Resolves when this node must stop serving.
    pub async fn serving_stopped(&self) {
        let mut obstacle = self.0.obstacle.subscribe();
        let stopped = obstacle.wait_for(|it| it.as_ref().is_some_and(Obstacle::stops_serving));
        // The sender lives as long as `self`.
        drop(stopped.await);
    }

    /// Why another voter may not become the leader, by its last report.
    pub fn obstacle_of_voter(&self, raft_id: u64) -> Option<Obstacle> {
        let report = self.state().voters.others.get(&raft_id).cloned()?;
        self.obstacle_for(&report.settings?)
    }

    /// Why a node with these settings could not become the leader.
    pub fn obstacle_for(&self, node: &NodeSettings) -> Option<Obstacle> {
        self.voters().obstacle_for(node)
    }

    /// For each setting, the number of members that have answered with another value than this node's.
    pub fn difference_counts(&self) -> Vec<(&'static str, u64)> {
        let (own, state) = (self.own(), self.state());
        let count = |setting: Setting| {
            let answers = state.answers.values();
            let different = answers.filter(|other| setting.differs(&own, other));
            (setting.name(), different.count() as u64)
        };
        Setting::ALL.map(count).into()
    }

    /// Forgets nodes that have left. `others` are all members but this node.
    pub fn set_members(&self, own_id: u64, others: &BTreeSet<u64>, voters: &BTreeSet<u64>) {
        let mut state = self.state();
        state.answers.retain(|id, _| others.contains(id));
        state.voters.includes_self = voters.contains(&own_id);
        let mut reports = std::mem::take(&mut state.voters.others);
        for id in voters.intersection(others) {
            let answer = state.answers.get(id).cloned();
            let report = reports
                .remove(id)
                .unwrap_or(VoterReport { settings: answer });
            state.voters.others.insert(*id, report);
        }
    }

    /// Records the answer of a member. Earlier releases report no settings.
    pub fn record_answer(&self, raft_id: u64, settings: Option<NodeSettings>) {
        let mut state = self.state();
        match settings.clone() {
            Some(settings) => state.answers.insert(raft_id, settings),
            None => state.answers.remove(&raft_id),
        };
        if let Some(report) = state.voters.others.get_mut(&raft_id) {
            report.settings = settings;
        }
    }

    /// A voter that does not answer still counts with its last report.
    pub fn record_silence(&self, raft_id: u64) {
        self.state().answers.remove(&raft_id);
    }

    /// Decides anew whether this node may lead, and returns the result.
    pub fn review(&self) -> Option<Obstacle> {
        let require_rules = self.voters().require_rules();
        let required_before =
            std::mem::replace(&mut self.state().voters.require_rules, require_rules);
        if required_before && !require_rules {
            tracing::warn!(
                "no voter has access rules any more; every identity may take every lock"
            );
        }
        self.publish_obstacle()
    }

    /// Writes what has changed.
    ///
    /// # Errors
    /// If the write fails.
    pub fn store(&self) -> io::Result<()> {
        let mut state = self.state();
        if self.controls_access() && state.voters != state.stored {
            self.0.storage.set_voter_settings(&state.voters)?;
            state.stored = state.voters.clone();
        }
        Ok(())
    }

    fn publish_obstacle(&self) -> Option<Obstacle> {
        let now = self.obstacle_for(&self.own());
        self.0.obstacle.send_if_modified(|known| {
            let has_changed = *known != now;
            match &now {
                _ if !has_changed => {}
                Some(reason) if reason.stops_serving() => {
                    tracing::error!(%reason, "node neither leads nor serves");
                }
                Some(reason) => tracing::warn!(%reason, "node may not become the leader"),
                None => tracing::info!("node may become the leader again"),
            }
            known.clone_from(&now);
            has_changed
        });
        now
    }

    fn voters(&self) -> Voters {
        let (own, state) = (self.own(), self.state());
        let others = state.voters.others.values().map(|it| it.settings.clone());
        let own = state.voters.includes_self.then_some(Some(own));
        Voters(others.chain(own).collect())
    }

    fn state(&self) -> MutexGuard<'_, SettingsState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
