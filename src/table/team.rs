//! The teams of a cluster. A team is all sidecars with the same name prefix.

use std::sync::Arc;

use crate::id::ClaimId;

/// The name prefix of a team's sidecars. The default is the team without a prefix, which also has all objects that are older
/// than [`crate::version::Feature::Teams`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Team(pub Arc<str>);

impl Team {
    pub fn has_prefix(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether all names that start with `name` are under the team's prefix.
    pub fn covers(&self, name: &str) -> bool {
        name.starts_with(&*self.0)
    }

    /// Whether some names that start with `prefix` are under the team's prefix.
    pub fn overlaps(&self, prefix: &str) -> bool {
        self.covers(prefix) || self.0.starts_with(prefix)
    }
}

/// The key of a durable claim. Teams can choose the same id, and sort next to each other then.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TeamClaimId {
    pub id: ClaimId,
    pub team: Team,
}

impl TeamClaimId {
    pub fn new(team: &Team, id: &ClaimId) -> Self {
        Self {
            id: id.clone(),
            team: team.clone(),
        }
    }

    /// The first of all keys with this id.
    pub fn without_team(id: &ClaimId) -> Self {
        Self::new(&Team::default(), id)
    }
}
