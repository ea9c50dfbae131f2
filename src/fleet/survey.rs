//! The answers of several clusters to `GET /v1/fleet`, taken together.

use std::collections::BTreeMap;

use super::owners::{Owner, owners};
use sidelock_views::fleet::body::{ClusterBody, FleetBody};

/// The clusters that have answered, by name. An answer may be outdated at once: clusters refuse requests that no longer fit.
pub struct FleetSurvey<'a> {
    bodies: BTreeMap<String, &'a FleetBody>,
}

/// The clusters of a fleet by name.
#[derive(Debug, Clone, Default)]
pub struct ClusterList {
    /// Grows with each change of `clusters`.
    pub version: u64,
    pub clusters: BTreeMap<String, ClusterBody>,
}

impl<'a> FleetSurvey<'a> {
    pub fn new(bodies: impl IntoIterator<Item = (&'a String, &'a FleetBody)>) -> Self {
        let bodies = bodies.into_iter().map(|(name, body)| (name.clone(), body));
        Self {
            bodies: bodies.collect(),
        }
    }

    pub fn get(&self, name: &str) -> Option<&'a FleetBody> {
        self.bodies.get(name).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &'a FleetBody)> {
        self.bodies
            .iter()
            .map(|(name, body)| (name.as_str(), *body))
    }

    /// Where the slots are, as far as the clusters know that have answered.
    pub fn owners(&self) -> BTreeMap<u16, Owner> {
        owners(&self.bodies)
    }

    /// Whether a cluster can serve slots. Otherwise it was removed.
    pub fn is_member(&self, name: &str) -> bool {
        match self.get(name) {
            Some(body) => !body.removed,
            None => self.newest_list().clusters.contains_key(name),
        }
    }

    /// The list of clusters with the greatest version.
    pub fn newest_list(&self) -> ClusterList {
        let newest = self.bodies.values().max_by_key(|body| body.version);
        newest.map_or_else(ClusterList::default, |body| ClusterList {
            version: body.version,
            clusters: body.clusters.clone(),
        })
    }

    /// Clusters that were restored from a backup, so that the others know them by their former ids.
    pub fn restored(&self) -> Vec<&str> {
        let list = self.newest_list().clusters;
        let restored = self.iter().filter(|(name, body)| {
            let listed = list.get(*name);
            listed.is_some_and(|listed| listed.id != body.cluster_id)
        });
        restored.map(|(name, _)| name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_fleet::TestFleet;

    #[test]
    fn a_cluster_with_another_id_than_the_others_know_was_restored() {
        let mut fleet = TestFleet::new();
        assert!(FleetSurvey::new(&fleet.bodies()).restored().is_empty());
        fleet.restore("b", &fleet.clone());
        assert_eq!(FleetSurvey::new(&fleet.bodies()).restored(), ["b"]);
    }
}
