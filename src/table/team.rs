//! The teams of a cluster. A team is all sidecars with the same name prefix.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::id::ClaimId;

/// The name prefix of a team's sidecars. The default is the team without a prefix, which also has all objects that are older
/// than [`crate::version::Feature::Teams`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Team(pub Arc<str>);

/// The order of the texts. Each claim causes dozens of comparisons, and prefixes are too short to be worth a call of `memcmp`.
impl Ord for Team {
    fn cmp(&self, other: &Self) -> Ordering {
        match Arc::ptr_eq(&self.0, &other.0) {
            true => Ordering::Equal,
            false => self.0.bytes().cmp(other.0.bytes()),
        }
    }
}

impl PartialOrd for Team {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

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
