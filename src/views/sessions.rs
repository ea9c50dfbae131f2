//! JSON of sessions: the sidecars of a cluster, and how many claims each has.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::freshness::{Freshness, FreshnessBody};
use sidelock_table::views::diagnostics::{SessionSummary, SessionsView};

/// The session of a sidecar.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = SessionItem)]
pub struct SessionBody<'a> {
    /// The number of the session in the cluster.
    #[schema(example = 7)]
    pub session: u64,
    /// The sidecar: its host or pod name.
    #[schema(example = "pod-1")]
    pub identity: &'a str,
    /// How long the session lasts without renewal.
    #[schema(example = 10000)]
    pub ttl_ms: u32,
    /// The number of claims that the cluster knows, holding or waiting.
    pub claims: u32,
    /// The number of those claims that wait.
    pub waiting: u32,
    /// The number of those claims that are delegations.
    pub delegations: u32,
    /// The sidecar's version, `before-0.5.0` if it reports none, or `other` if it is not a version number. Only the leader
    /// knows it, while the sidecar is connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub sidecar_version: Option<&'a str>,
}

impl<'a> From<&'a SessionSummary> for SessionBody<'a> {
    fn from(summary: &'a SessionSummary) -> Self {
        Self {
            session: summary.session.0,
            identity: &summary.identity,
            ttl_ms: summary.ttl_ms,
            claims: summary.claims,
            waiting: summary.waiting,
            delegations: summary.delegations,
            sidecar_version: summary.sidecar_version.as_deref(),
        }
    }
}

/// The sessions of the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = SessionList)]
pub struct SessionList<'a> {
    /// The sessions, oldest first.
    #[serde(borrow)]
    pub items: Vec<SessionBody<'a>>,
    /// Whether there are more sessions than listed, or more claims than counted.
    pub truncated: bool,
    #[serde(flatten)]
    pub freshness: FreshnessBody<'a>,
}

impl<'a> SessionList<'a> {
    /// Converts the sessions of a cluster.
    pub fn new(freshness: Freshness, view: &'a SessionsView) -> Self {
        Self {
            items: view.sessions.iter().map(SessionBody::from).collect(),
            truncated: view.truncated,
            freshness: freshness.into(),
        }
    }
}
