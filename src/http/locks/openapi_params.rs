//! Parameters for the OpenAPI document only. Handlers parse the text themselves, because their error messages are
//! clearer.
#![expect(dead_code, reason = "only the schemas of these types are used")]

use utoipa::{IntoParams, ToSchema};

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct LockNamePath {
    /// The name of the lock, percent-encoded: `orders%2F42` for `orders/42`.
    #[param(min_length = 1, max_length = 512, example = "orders/42")]
    name: String,
}

/// How current the result must be: `linearizable` is the state at the time of the request, `cached` may be older, and
/// `available`, the default, is linearizable if the cluster has a quorum and cached otherwise.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub enum ConsistencyParam {
    Available,
    Linearizable,
    Cached,
}

/// The states by which locks can be listed.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(super) enum LockStateParam {
    Held,
    Contended,
    Closed,
}

/// A window of time that ends now.
#[derive(ToSchema)]
pub(super) enum WindowParam {
    #[schema(rename = "1m")]
    Minute,
    #[schema(rename = "10m")]
    TenMinutes,
    #[schema(rename = "1h")]
    Hour,
}

/// Count the waits of this sidecar, or of the whole cluster.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(super) enum ScopeParam {
    Pod,
    Cluster,
}

/// By what deadlocks are grouped.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(super) enum GroupParam {
    Cycle,
}

/// The columns by which held locks can be sorted.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(super) enum SortParam {
    Age,
    Waiters,
    Name,
    Holder,
}

/// Ascending or descending.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(super) enum OrderParam {
    Asc,
    Desc,
}
