//! Names in paths that only the sidecar's API has. See `http::request::query` for the others.

use axum::http::Uri;

pub(crate) use sidelock_http::request::query::QueryParams;
use sidelock_http::request::query::borrowed_path_name;
use sidelock_table::id::ClaimId;
use sidelock_views::problem::Problem;

/// The claim id in the path.
pub(crate) fn claim_id(uri: &Uri) -> Result<ClaimId, Problem> {
    ClaimId::parse(&borrowed_path_name(uri)?)
        .map_err(|error| Problem::invalid(format!("the claim id {error}")))
}

/// Checks the id of a client, which has the syntax of a claim id.
pub(crate) fn client_id(text: &str) -> Result<&str, Problem> {
    ClaimId::parse(text).map_err(|error| Problem::invalid(format!("the client id {error}")))?;
    Ok(text)
}
