//! Shows and changes the nodes of the cluster.

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::routing::{get, post};
use utoipa::{OpenApi, ToSchema};

use super::authorization::authorize_change;
use super::cluster_status::cluster_status;
use super::context::{AdminContext, AdminState, not_in_cluster};
use super::problem::task_ended;
use crate::auth::rules::Right;
use crate::membership::local_node::LocalNode;
use crate::membership::{admission, finalize};
use sidelock_http::json::{OK, json_response};
use sidelock_http::json_object;
use sidelock_http::json_object::parse_object;
use sidelock_http::request::body::check_content_type;
use sidelock_http::request::query::path_name;
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_tls::connection::ConnectionInfo;
use sidelock_views::cluster::ClusterStatusBody;
use sidelock_views::problem::{Problem, ProblemCode};

pub(super) fn routes() -> Vec<Route<AdminContext>> {
    vec![
        ("/v1/cluster", ResponseFormat::Json, get(get_cluster)),
        (
            "/v1/cluster/{verb}",
            ResponseFormat::Json,
            post(change_membership),
        ),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(get_cluster, change_membership))]
pub(super) struct Operations;

/// Show the nodes of the cluster
///
/// The response is the view of this node. Nodes that do not answer are listed without their progress.
#[utoipa::path(
    get, path = "/v1/cluster", operation_id = "getCluster", tag = "cluster",
    responses((status = 200, description = "The cluster", body = ClusterStatusBody)),
)]
async fn get_cluster(State(admin): AdminState) -> Response {
    json_response(OK, &cluster_status(&admin.local_node).await)
}

/// Names the node of a change.
#[derive(Default, ToSchema)]
#[schema(as = MembershipRequest, example = json!({"node": 4}))]
struct ChangeBody {
    /// The node id. For `transfer` and `finalize`, it may be absent or null.
    #[schema(value_type = Option<u16>, minimum = 1, maximum = 65535)]
    node: Option<Option<u16>>,
}

json_object!(ChangeBody { node });

/// Change the nodes of the cluster
///
/// `add` admits an applicant as a learner, `promote` makes it a voter, `remove` removes a node, and `replace` admits
/// one that has lost its disk. `transfer` moves the leadership. `finalize` ends an upgrade. Needs the right `admin`.
#[utoipa::path(
    post, path = "/v1/cluster/{verb}", operation_id = "changeCluster", tag = "cluster",
    params(("verb" = String, Path, description = "The change", pattern = "^(add|promote|remove|replace|transfer|finalize)$")),
    request_body = ChangeBody,
    responses(
        (status = 200, description = "The cluster after the change", body = ClusterStatusBody),
        (status = 409, description = "membership-conflict"),
    ),
)]
async fn change_membership(
    State(admin): AdminState,
    caller: Option<Extension<ConnectionInfo>>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    authorize_change(&admin, caller.as_deref(), (Right::Admin, ""))?;
    let verb = path_name(&uri)?;
    let body: ChangeBody = if body.is_empty() {
        ChangeBody::default()
    } else {
        check_content_type(&headers)?;
        parse_object(&body)?
    };
    let node_id = body.node.flatten().filter(|node_id| *node_id != 0);
    // The change goes on if the caller leaves.
    let change = tokio::spawn(change(admin.local_node.clone(), verb, node_id));
    change.await.map_err(task_ended)??;
    Ok(json_response(OK, &cluster_status(&admin.local_node).await))
}

async fn change(node: LocalNode, verb: String, node_id: Option<u16>) -> Result<(), Problem> {
    let manager = node.membership().ok_or_else(not_in_cluster)?;
    let required = || {
        let text = "`node` must be a node id from 1 to 65535";
        node_id.ok_or_else(|| Problem::invalid(text))
    };
    match verb.as_str() {
        "add" => admission::add(&node, &manager, required()?).await?,
        "promote" => manager.promote(required()?).await?,
        "remove" => manager.remove(required()?).await?,
        "replace" => admission::replace(&node, &manager, required()?).await?,
        "transfer" => manager.transfer_leadership(node_id).await?,
        "finalize" => finalize::finalize(&node, &manager).await?,
        other => {
            let text = format!(
                "`{other}` does not exist: use add, promote, remove, replace, transfer or finalize"
            );
            return Err(Problem::new(ProblemCode::NotFound, text));
        }
    }
    Ok(())
}
