//! Says for each route which clusters it concerns.

use axum::http::Method;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The answer lacks nothing. It concerns this node, the fleet itself, or one lock that this cluster serves.
    Complete,
    /// A change of policies or closures, which all clusters get.
    Rule,
    /// The opening of a slot, which its last cluster can send for an operator.
    Handover,
    /// Only this cluster is covered, and the response names the others.
    Cluster,
}

impl Scope {
    /// A route that is not named here counts as covering one cluster.
    pub(super) fn of(method: &Method, path: &str) -> Self {
        let Some(path) = path.strip_prefix("/v1/") else {
            return Self::Complete;
        };
        match path.split('/').collect::<Vec<_>>()[..] {
            // The empty prefix is the quarantine after a restore, which each cluster has for itself.
            ["closures", ""] => Self::Cluster,
            ["closures" | "policies", ..] if !method.is_safe() => Self::Rule,
            // Records stay in the cluster that wrote them.
            ["locks", _, "history"] => Self::Cluster,
            ["fleet", "slots", _, "open"] => Self::Handover,
            ["locks", _, ..] | ["fleet", ..] => Self::Complete,
            _ => Self::Cluster,
        }
    }
}
