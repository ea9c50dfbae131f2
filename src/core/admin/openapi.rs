//! The OpenAPI 3.1 document of a node. It is generated from the handlers.

use std::sync::LazyLock;

use axum::response::Response;
use utoipa::OpenApi;
use utoipa::openapi::security::SecurityScheme;
use utoipa::openapi::{Object, RefOr, Schema};

use super::routing::directory;
use super::{backup, closures, cluster, fleet, policies, probes, ui};
use sidelock_http::json::{OK, json_response};
use sidelock_http::locks;
use sidelock_http::openapi::{Conventions, Headers, document_text, text_header};
use sidelock_views::problem::{ProblemBody, ProblemCode};

const CODES: &[ProblemCode] = &[
    ProblemCode::NotLeader,
    ProblemCode::InvalidRequest,
    ProblemCode::Forbidden,
    ProblemCode::NotFound,
    ProblemCode::MethodNotAllowed,
    ProblemCode::Timeout,
    ProblemCode::MembershipConflict,
    ProblemCode::TooLarge,
    ProblemCode::UnsupportedMediaType,
    ProblemCode::HeadersTooLarge,
    ProblemCode::NoQuorum,
    ProblemCode::NotReady,
    ProblemCode::NodeUnreachable,
    ProblemCode::Stale,
    ProblemCode::WrongCluster,
    ProblemCode::PartialChange,
];

static DOCUMENT: LazyLock<utoipa::openapi::OpenApi> = LazyLock::new(build_document);

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Sidelock node",
        description = "The API of a core node, for operators, probes and scrapers. Apps use the API of their sidecar. \
            Only the leader makes changes and answers linearizable reads: other nodes redirect to it with status 307. \
            Without TLS, a node accepts changes only from its own machine. In a fleet, changes of policies and closures \
            reach all clusters, unless the header `Sidelock-Cluster` names this one. A request for a lock of another cluster \
            gets status 421. Lists name the clusters that they lack in `missing_clusters`.",
        contact(name = "Sidelock", url = "https://sidelock.dev"),
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
    ),
    servers((url = "http://localhost:5627", description = "The operator address of a node")),
    tags(
        (name = "locks", description = "Look at locks, break and close them, and set their policies"),
        (name = "cluster", description = "Look at the whole cluster, and change its nodes"),
        (name = "fleet", description = "Share the locks between clusters. `sidelock fleet` calls these operations in a safe order"),
        (name = "backup", description = "Copy the lock table"),
        (name = "node", description = "Look at the node itself"),
    ),
    paths(ui::index, get_document),
    components(schemas(ProblemBody)),
)]
struct NodeApi;

/// The text of `openapi/node.json`.
pub fn openapi_text() -> String {
    document_text(&DOCUMENT)
}

/// Show the OpenAPI document
///
/// The document describes the version that is running.
#[utoipa::path(
    get, path = "/openapi.json", operation_id = "getOpenapi", tag = "node",
    responses((status = 200, description = "This document", body = serde_json::Value)),
)]
pub(super) async fn get_document() -> Response {
    json_response(OK, &*DOCUMENT)
}

fn build_document() -> utoipa::openapi::OpenApi {
    let mut document = NodeApi::openapi()
        .merge_from(locks::openapi())
        .merge_from(probes::Operations::openapi())
        .merge_from(cluster::Operations::openapi())
        .merge_from(policies::Operations::openapi())
        .merge_from(closures::Operations::openapi())
        .merge_from(fleet::Operations::openapi())
        .merge_from(directory::Operations::openapi())
        .merge_from(backup::Operations::openapi());
    let text = "Needed if the node uses TLS. The access rules give rights to the identity in the certificate.";
    let certificate = SecurityScheme::MutualTls {
        description: Some(text.to_owned()),
        deprecated: None,
        extensions: None,
    };
    let conventions = Conventions {
        codes: CODES,
        common_statuses: &[307, 400, 403, 404, 408, 421, 431, 503],
        security: ("certificate", certificate),
        public_operations: &["getLiveness", "getReadiness", "getMetrics"],
        optional_bodies: &["changeCluster"],
        success_headers: |_, _| Vec::new(),
        problem_headers,
    };
    conventions.apply(&mut document);
    if let Some(components) = &mut document.components
        && let Some(RefOr::T(Schema::Object(problem))) = components.schemas.get_mut("Problem")
    {
        adapt_problem(problem);
    }
    document
}

/// The problems of a node have no trace id, and one of them is a redirect.
fn adapt_problem(problem: &mut Object) {
    let text = "An error (RFC 9457). With `not-leader`, the member `leader` has the address of the leader. With `wrong-cluster`, `cluster` and `addresses` say who serves the lock. With `partial-change`, `missing_clusters` names the clusters that have not confirmed the change.";
    problem.description = Some(text.to_owned());
    problem.required.retain(|field| field != "trace_id");
    problem.properties.retain(|field, _| field != "trace_id");
    if let Some(RefOr::T(Schema::Object(status))) = problem.properties.get_mut("status") {
        status.minimum = Some(300.into());
    }
}

fn problem_headers(status: u16) -> Headers {
    match status {
        307 => vec![("Location", text_header("The same request at the leader"))],
        _ => Vec::new(),
    }
}
