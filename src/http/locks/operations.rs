//! Collects the routes and the OpenAPI operations of all files of handlers.

use utoipa::OpenApi;

use super::backend::LockServer;
use super::{actions, diagnostics, history, policies, state};
use crate::route::Route;

pub fn routes<S: LockServer>() -> Vec<Route<S>> {
    let files = [query_routes(), policies::routes(), actions::routes()];
    files.into_iter().flatten().collect()
}

/// The routes that only run queries. Each query states which right its caller needs.
pub fn query_routes<S: LockServer>() -> Vec<Route<S>> {
    let files = [state::routes(), history::routes(), diagnostics::routes()];
    files.into_iter().flatten().collect()
}

/// To be merged into the document of a server.
pub fn openapi() -> utoipa::openapi::OpenApi {
    state::Operations::openapi()
        .merge_from(history::Operations::openapi())
        .merge_from(diagnostics::Operations::openapi())
        .merge_from(policies::Operations::openapi())
        .merge_from(actions::Operations::openapi())
}
