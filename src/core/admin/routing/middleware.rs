//! Applies the [`Scope`] of a route, so that handlers need to know only their own cluster.

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::forward::{adopt_operator, forward};
use super::scope::Scope;
use crate::admin::context::{AdminContext, AdminState};
use crate::admin::problem::task_ended;
use sidelock_http::json::NO_CONTENT;
use sidelock_views::fleet::directory::{CLUSTER_HEADER, MISSING_HEADER};
use sidelock_views::problem::{Problem, ProblemCode};

pub(in crate::admin) async fn route_in_fleet(
    State(admin): AdminState,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let scope = Scope::of(request.method(), request.uri().path());
    let is_addressed = check_addressee(&admin, &request)?;
    adopt_operator(&admin, &mut request)?;
    match scope {
        Scope::Complete | Scope::Handover => Ok(next.run(request).await),
        Scope::Rule if !is_addressed => {
            // The change goes on if the caller leaves.
            let change = async move { change_all_clusters(&admin, request, next).await };
            tokio::spawn(change).await.map_err(task_ended)?
        }
        Scope::Rule | Scope::Cluster => Ok(name_missing_clusters(&admin, next.run(request).await)),
    }
}

/// Whether the request is for this cluster alone. It is refused if it names another, whose address this node may have got.
fn check_addressee(admin: &AdminContext, request: &Request) -> Result<bool, Problem> {
    let Some(wanted) = request.headers().get(CLUSTER_HEADER) else {
        return Ok(false);
    };
    let own = admin.fleet_directory()?.name;
    if own.is_some_and(|own| own.as_bytes() == wanted.as_bytes()) {
        return Ok(true);
    }
    let text = format!("this node does not belong to the cluster {wanted:?}");
    Err(Problem::new(ProblemCode::WrongCluster, text))
}

/// This cluster comes first: its handler checks the rights and the body, and redirects to the leader.
async fn change_all_clusters(
    admin: &AdminContext,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    // The authorization has received and limited the body.
    let body = to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| Problem::invalid(error.to_string()))?;
    let is_deletion = parts.method == Method::DELETE;
    let own = Request::from_parts(parts.clone(), body.clone().into());
    let response = next.run(own).await;
    // An earlier attempt may have deleted the rule only here.
    let is_absent = is_deletion && response.status() == ProblemCode::NotFound.status();
    if !response.status().is_success() && !is_absent {
        return Ok(response);
    }
    let directory = admin.fleet_directory()?;
    if directory.is_detached() || directory.others().next().is_none() {
        return Ok(name_missing_clusters(admin, response));
    }
    let has_changed_others = forward(admin, &directory, &parts, &body).await?;
    Ok(match is_absent && has_changed_others {
        true => NO_CONTENT.into_response(),
        false => response,
    })
}

/// Lists also name them in their bodies, see `consistent_read.rs`.
fn name_missing_clusters(admin: &AdminContext, mut response: Response) -> Response {
    // A node that belongs to no cluster yet knows no fleet.
    let missing = admin.fleet_directory().unwrap_or_default().other_names();
    if !missing.is_empty()
        && response.status().is_success()
        && let Ok(names) = HeaderValue::try_from(missing.join(","))
    {
        response.headers_mut().insert(MISSING_HEADER, names);
    }
    response
}
