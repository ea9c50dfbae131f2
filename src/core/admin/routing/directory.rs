//! `GET /v1/fleet/clusters`, from which the command line learns where to send its requests.

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use utoipa::OpenApi;

use crate::admin::authorization::AdminRequest;
use crate::admin::consistent_read::{ANY_LOCK, ConsistentRead};
use crate::admin::context::{AdminContext, AdminState};
use sidelock_http::locks::ConsistencyParam;
use sidelock_http::request::query::QueryParams;
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_views::fleet::directory::FleetDirectory;
use sidelock_views::problem::Problem;

pub(in crate::admin) fn routes() -> Vec<Route<AdminContext>> {
    vec![(
        "/v1/fleet/clusters",
        ResponseFormat::Json,
        get(list_clusters),
    )]
}

#[derive(OpenApi)]
#[openapi(paths(list_clusters))]
pub(in crate::admin) struct Operations;

/// List the clusters of the fleet
///
/// Unlike `GET /v1/fleet`, this needs no quorum, and the right to read any lock is enough.
#[utoipa::path(
    get, path = "/v1/fleet/clusters", operation_id = "listClusters", tag = "fleet",
    params(("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent")),
    responses((status = 200, description = "The clusters", body = FleetDirectory)),
)]
async fn list_clusters(
    State(admin): AdminState,
    request: AdminRequest,
) -> Result<Response, Problem> {
    let consistency = QueryParams::parse(&request.uri, &["consistency"])?.consistency()?;
    let read = ConsistentRead::begin(&request, ANY_LOCK, consistency).await?;
    Ok(read.response(&admin.fleet_directory()?))
}
