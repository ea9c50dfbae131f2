//! The cluster that this sidecar uses, once [`super::configured_clusters`] has chosen it. If it is restored from a backup, the
//! sidecar follows its successor, and never goes back.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_wire::v1;

/// A cluster, and its place among the clusters that were restored from each other's backups.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterLineage {
    /// Empty if no node has ever answered.
    pub id: Arc<str>,
    /// The id of the cluster with which all restores began. Empty if no restore is known.
    pub first_ancestor: Arc<str>,
    /// Greater for each later restore, as tokens are. 0 if no restore is known.
    pub restored_at: u64,
}

impl ClusterLineage {
    /// A cluster of which only the id is known.
    pub fn of_id(id: Arc<str>) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    pub fn of_frame(frame: &v1::CoreFrame) -> Self {
        Self {
            id: frame.cluster_id.as_str().into(),
            first_ancestor: frame.predecessors.first().map_or("", String::as_str).into(),
            restored_at: frame.restored_at,
        }
    }
}

/// A cluster, with the ids of the clusters that share its locks.
#[derive(Debug, Clone, Default)]
pub struct ClusterFamily {
    pub lineage: ClusterLineage,
    /// As the cluster's map of its fleet lists them. Empty without a fleet.
    fleet: Vec<Arc<str>>,
}

impl ClusterFamily {
    pub fn of_frame(frame: &v1::CoreFrame) -> Self {
        Self {
            lineage: ClusterLineage::of_frame(frame),
            fleet: fleet_of(frame).unwrap_or_default(),
        }
    }

    /// Whether both clusters are the same one, descend from the same one, or belong to one fleet.
    pub fn is_related_to(&self, other: &Self) -> bool {
        self.ids().any(|id| other.ids().any(|it| it == id))
    }

    fn ids(&self) -> impl Iterator<Item = &Arc<str>> {
        let own = [&self.lineage.id, &self.lineage.first_ancestor];
        own.into_iter()
            .chain(&self.fleet)
            .filter(|id| !id.is_empty())
    }
}

/// `None` if the frame has no map, also because the sidecar has it already.
fn fleet_of(frame: &v1::CoreFrame) -> Option<Vec<Arc<str>>> {
    let clusters = frame.fleet.as_ref()?.clusters.iter();
    Some(clusters.map(|it| it.id.as_str().into()).collect())
}

#[derive(Debug, Default)]
pub struct ClusterIdentity(Mutex<IdentityState>);

#[derive(Debug, Default)]
struct IdentityState {
    own: ClusterLineage,
    /// See [`ClusterFamily`].
    fleet: Vec<Arc<str>>,
    /// Whether an operator has removed the cluster from its fleet.
    is_retired: bool,
    /// The id of the cluster that has taken the place of this one in the fleet.
    replacement: Option<Arc<str>>,
    /// The latest log entry that the cluster has reported as committed. A leader that lacks it refuses this sidecar.
    last_commit: v1::LogId,
    /// Of the last map of the fleet that the sidecar has received from this cluster.
    fleet_digest: Option<u64>,
}

/// The relation of a node to the sidecar's cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeOrigin {
    /// The node belongs to the cluster, or to none yet.
    Same,
    /// The sidecar had no cluster yet and uses that of the node from now on, or first learns the lineage of its cluster.
    First,
    /// The node's cluster was restored from a backup of the sidecar's cluster, or later than it from that of a related one.
    /// The sidecar uses it from now on.
    Successor,
    Other,
}

impl ClusterIdentity {
    pub fn new(own: ClusterLineage) -> Self {
        Self(Mutex::new(IdentityState {
            own,
            ..IdentityState::default()
        }))
    }

    /// Empty until a node has answered.
    pub fn id(&self) -> Arc<str> {
        self.lock().own.id.clone()
    }

    /// `None` until a node has answered, and for a cluster that has left its fleet, which never has a lock again.
    pub fn id_if_in_use(&self) -> Option<Arc<str>> {
        let state = self.lock();
        Some(state.own.id.clone()).filter(|id| !id.is_empty() && !state.is_retired)
    }

    pub fn family(&self) -> ClusterFamily {
        let state = self.lock();
        ClusterFamily {
            lineage: state.own.clone(),
            fleet: state.fleet.clone(),
        }
    }

    /// Names the cluster in a frame, and what this sidecar has seen of its log.
    pub fn address(&self, frame: v1::SidecarFrame) -> v1::SidecarFrame {
        let state = self.lock();
        v1::SidecarFrame {
            cluster_id: state.own.id.to_string(),
            last_commit: Some(state.last_commit),
            ..frame
        }
    }

    pub fn fleet_digest(&self) -> Option<u64> {
        self.lock().fleet_digest
    }

    pub fn set_fleet_digest(&self, digest: u64) {
        self.lock().fleet_digest = Some(digest);
    }

    /// Counts a cluster as related, even if no node of the present one has ever reported its lineage.
    pub fn expect_replacement(&self, id: Arc<str>) {
        self.lock().replacement = Some(id);
    }

    /// Compares the cluster of a node that answers. `act` runs before any other node is compared.
    pub fn compare(&self, frame: &v1::CoreFrame, act: impl FnOnce(NodeOrigin)) -> NodeOrigin {
        let mut state = self.lock();
        let origin = state.origin_of(frame);
        if matches!(origin, NodeOrigin::First | NodeOrigin::Successor) {
            state.own = ClusterLineage::of_frame(frame);
        }
        if origin == NodeOrigin::Successor {
            (state.last_commit, state.fleet_digest) = (v1::LogId::default(), None);
        }
        if origin != NodeOrigin::Other
            && let Some(fleet) = fleet_of(frame)
        {
            state.fleet = fleet;
            state.record_retirement(frame.fleet.as_ref().is_some_and(|it| it.retired));
        }
        let commit = frame.last_commit.filter(|_| origin != NodeOrigin::Other);
        if let Some(commit) = commit.filter(|it| it.index > state.last_commit.index) {
            state.last_commit = commit;
        }
        act(origin);
        origin
    }

    fn lock(&self) -> MutexGuard<'_, IdentityState> {
        self.0.lock()
    }
}

impl IdentityState {
    fn record_retirement(&mut self, is_retired: bool) {
        if is_retired && !self.is_retired {
            tracing::info!(cluster_id = %self.own.id, "cluster has left its fleet");
        }
        self.is_retired |= is_retired;
    }

    fn origin_of(&self, frame: &v1::CoreFrame) -> NodeOrigin {
        let (own, theirs) = (&self.own, frame.cluster_id.as_str());
        let descends_from = |id: &str| frame.predecessors.iter().any(|it| it == id);
        let is_later = frame.restored_at > own.restored_at;
        let is_related =
            descends_from(&own.first_ancestor) || self.replacement.as_deref() == Some(theirs);
        // Most frames have no lineage, and nodes of earlier releases send only the predecessors.
        let adds_lineage =
            is_later || own.first_ancestor.is_empty() && !frame.predecessors.is_empty();
        match &*own.id {
            _ if theirs.is_empty() => NodeOrigin::Same,
            id if id == theirs && adds_lineage => NodeOrigin::First,
            id if id == theirs => NodeOrigin::Same,
            "" => NodeOrigin::First,
            id if descends_from(id) || is_related && is_later => NodeOrigin::Successor,
            _ if follows_any_cluster() => NodeOrigin::Successor,
            _ => NodeOrigin::Other,
        }
    }
}

/// The nodes of the old cluster may still run.
fn follows_any_cluster() -> bool {
    mutants::is_active(Mutant::OldClusterFollowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(id: &str, predecessors: &[&str], restored_at: u64) -> v1::CoreFrame {
        v1::CoreFrame {
            cluster_id: id.to_owned(),
            predecessors: predecessors.iter().map(ToString::to_string).collect(),
            restored_at,
            ..v1::CoreFrame::default()
        }
    }

    #[test]
    fn a_sidecar_follows_only_later_restores_of_related_clusters() {
        let identity = ClusterIdentity::new(ClusterLineage::of_id("b".into()));
        for (frame, expected) in [
            (frame("b", &["a"], 0), NodeOrigin::First),
            (frame("b", &[], 0), NodeOrigin::Same),
            (frame("c", &["a"], 20), NodeOrigin::Successor),
            (frame("b", &["a"], 10), NodeOrigin::Other),
            (frame("y", &["x"], 90), NodeOrigin::Other),
            (frame("d", &["a", "b"], 30), NodeOrigin::Successor),
            (frame("c", &["a"], 20), NodeOrigin::Other),
        ] {
            assert_eq!(identity.compare(&frame, |_| {}), expected, "{frame:?}");
        }
    }

    #[test]
    fn a_sidecar_remembers_the_latest_commit_of_its_cluster_until_a_restore() {
        let identity = ClusterIdentity::default();
        for (id, predecessors, index, expected) in [
            ("a", &[][..], 70, 70),
            ("a", &[], 60, 70),
            ("x", &[], 90, 70),
            ("b", &["a"], 5, 5),
        ] {
            let mut frame = frame(id, predecessors, 0);
            frame.last_commit.get_or_insert_default().index = index;
            identity.compare(&frame, |_| {});
            let sent = identity.address(v1::SidecarFrame::default());
            assert_eq!(sent.last_commit.unwrap().index, expected, "{frame:?}");
        }
    }

    #[test]
    fn the_fleet_names_the_successor_of_a_cluster_that_never_answered() {
        let identity = ClusterIdentity::new(ClusterLineage::of_id("b".into()));
        let sibling = frame("c", &["a"], 20);
        assert_eq!(identity.compare(&sibling, |_| {}), NodeOrigin::Other);
        identity.expect_replacement("c".into());
        assert_eq!(identity.compare(&sibling, |_| {}), NodeOrigin::Successor);
    }

    #[test]
    fn a_sidecar_follows_a_restored_cluster_and_never_goes_back() {
        let identity = ClusterIdentity::default();
        let compare =
            |id: &str, predecessors: &[&str]| identity.compare(&frame(id, predecessors, 0), |_| {});
        assert_eq!(compare("", &[]), NodeOrigin::Same);
        assert_eq!(compare("a", &[]), NodeOrigin::First);
        assert_eq!(compare("x", &["y"]), NodeOrigin::Other);
        assert_eq!(compare("c", &["a", "b"]), NodeOrigin::Successor);
        assert_eq!(compare("a", &[]), NodeOrigin::Other);
        assert_eq!(compare("b", &["a"]), NodeOrigin::Other);
        assert_eq!(&*identity.id(), "c");
    }
}
