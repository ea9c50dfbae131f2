//! What this node knows of the settings of all members, and who may not lead because of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::eligibility::Obstacle;
use super::reports::VoterReports;
use super::setting::{Setting, SettingsSource};
use crate::auth::issuer_keys::IssuerKeys;
use crate::raft_types::Membership;
use crate::storage::data_dir::Storage;
use crate::storage::error::StorageError;
use sidelock_wire::v1::{MemberState, NodeSettings};

/// Clones share the knowledge.
#[derive(Clone)]
pub struct KnownSettings(Arc<KnownSettingsInner>);

struct KnownSettingsInner {
    source: Box<dyn SettingsSource>,
    controls_access: bool,
    storage: Storage,
    state: Mutex<SettingsState>,
    obstacle: watch::Sender<Option<Obstacle>>,
}

struct SettingsState {
    reports: VoterReports,
    /// The reports at the last review, and its result.
    reviewed: (VoterReports, BTreeMap<u64, Obstacle>),
    /// The members that have answered their last call, by Raft id.
    answers: BTreeMap<u64, NodeSettings>,
}

impl KnownSettings {
    /// # Errors
    /// If the stored settings cannot be read.
    pub fn load(source: impl SettingsSource, storage: Storage) -> Result<Self, StorageError> {
        let reports = VoterReports::new(storage.voter_settings()?, source.describe());
        let known = Self(Arc::new(KnownSettingsInner {
            source: Box::new(source),
            controls_access: Setting::Authorities.is_set_in(reports.own()),
            storage,
            state: Mutex::new(SettingsState {
                reports,
                reviewed: Default::default(),
                answers: BTreeMap::new(),
            }),
            obstacle: watch::Sender::new(None),
        }));
        known.publish_obstacle(known.obstacle_for(&known.own()));
        Ok(known)
    }

    /// Whether callers have identities. Only then can settings keep a node from leading.
    pub fn controls_access(&self) -> bool {
        self.0.controls_access
    }

    /// This node's settings, as it reports them to the others.
    pub fn own(&self) -> NodeSettings {
        self.reload_own();
        self.0.state.lock().reports.own().clone()
    }

    /// Files and certificates change while the node runs.
    pub fn reload_own(&self) {
        let own = self.0.source.describe();
        self.0.state.lock().reports.set_own(own);
    }

    /// Why this node may not become the leader.
    pub fn obstacle(&self) -> Option<Obstacle> {
        self.0.obstacle.borrow().clone()
    }

    /// Why this node turns away sidecars that it is set up to admit, even if no majority could replace it.
    pub fn admission_obstacle(&self) -> Option<Obstacle> {
        Obstacle::to_admission(&self.0.source.describe())
    }

    /// The keys for tokens, if this node gets them by OIDC discovery.
    pub fn issuer_keys(&self) -> Option<&Arc<IssuerKeys>> {
        self.0.source.issuer_keys()
    }

    /// Why this node still uses an earlier content of its file with access rules.
    pub fn rules_error(&self) -> Option<String> {
        self.0.source.rules_error()
    }

    /// Resolves when this node must stop serving.
    pub async fn serving_stopped(&self) {
        let mut obstacle = self.0.obstacle.subscribe();
        let stopped = obstacle.wait_for(|it| it.as_ref().is_some_and(Obstacle::stops_serving));
        // The sender lives as long as `self`.
        drop(stopped.await);
    }

    /// Why a node with these settings could not become the leader.
    pub fn obstacle_for(&self, node: &NodeSettings) -> Option<Obstacle> {
        self.0.state.lock().reports.voters().obstacle_for(node)
    }

    /// For each setting, the number of members that have answered with another value than this node's.
    pub fn difference_counts(&self) -> Vec<(&'static str, u64)> {
        let (own, state) = (self.own(), self.0.state.lock());
        let count = |setting: Setting| {
            let answers = state.answers.values();
            let different = answers.filter(|other| setting.differs(&own, other));
            (setting.name(), different.count() as u64)
        };
        Setting::ALL.map(count).into()
    }

    /// The settings in this node's answer to a poll.
    pub fn report(&self) -> MemberState {
        let reports = &self.0.state.lock().reports;
        MemberState {
            settings: Some(reports.own().clone()),
            voter_settings: match self.controls_access() {
                true => reports.numbered(),
                false => BTreeMap::new(),
            },
            ..MemberState::default()
        }
    }

    /// A poll has ended. A voter that does not answer still counts with its last report.
    pub fn record_reply(&self, id: u64, reply: Option<MemberState>) {
        let mut state = self.0.state.lock();
        state.answers.remove(&id);
        if let Some(reply) = reply {
            let (settings, relayed) = (reply.settings, reply.voter_settings);
            state.reports.record_answer(id, settings.as_ref(), relayed);
            state.answers.extend(settings.map(|it| (id, it)));
        }
    }

    /// Decides anew which voters may not lead, and stores what has changed. The result includes this node, even as a learner.
    pub fn review(&self, own_id: u64, membership: &Membership) -> BTreeMap<u64, Obstacle> {
        let state = &mut *self.0.state.lock();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        // There are no voters before the cluster has formed, and for a moment after a start.
        if !voters.is_empty() {
            let is_member = |id: &u64| membership.get_node(id).is_some();
            state.answers.retain(|id, _| is_member(id));
            state.reports.set_voters(own_id, &voters, &state.answers);
        }
        if state.reports != state.reviewed.0 {
            if state.reports.review_rules() {
                tracing::warn!(
                    "no voter has access rules any more; every identity may take every lock"
                );
            }
            if self.controls_access() {
                // After a failure, the node stops anyway.
                let storage = &self.0.storage;
                storage.set_voter_settings(&state.reports.stored).ok();
            }
            let obstacles = find_obstacles(own_id, &state.reports);
            self.publish_obstacle(obstacles.get(&own_id).cloned());
            state.reviewed = (state.reports.clone(), obstacles);
        }
        state.reviewed.1.clone()
    }

    fn publish_obstacle(&self, now: Option<Obstacle>) {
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
            *known = now;
            has_changed
        });
    }
}

fn find_obstacles(own_id: u64, reports: &VoterReports) -> BTreeMap<u64, Obstacle> {
    let (voters, others) = (reports.voters(), reports.stored.others.iter());
    let others = others.filter_map(|(id, it)| Some((*id, it.settings.as_ref()?)));
    let nodes = others.chain([(own_id, reports.own())]);
    nodes
        .filter_map(|(id, settings)| Some((id, voters.obstacle_for(settings)?)))
        .collect()
}
