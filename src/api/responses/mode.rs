//! Reports the sidecar's mode in responses.

use axum::http::{HeaderName, HeaderValue};

use sidelock_sidecar::service::{ReadResult, SidecarMode};
use sidelock_views::freshness::Freshness;

/// Header of every response: the sidecar's mode.
pub(crate) const SIDELOCK_MODE: HeaderName = HeaderName::from_static("sidelock-mode");

/// The value of `Sidelock-Mode`.
pub(crate) fn mode_value(mode: SidecarMode) -> HeaderValue {
    HeaderValue::from_static(mode.as_str())
}

/// How current a read of the sidecar is.
pub(crate) fn freshness_of<T>(read: &ReadResult<T>, mode: SidecarMode) -> Freshness {
    Freshness {
        linearizable: read.linearizable,
        age: read.age,
        mode: mode.as_str(),
        missing_clusters: read.missing_clusters.clone(),
    }
}
