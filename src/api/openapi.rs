//! The OpenAPI 3.1 document. It is generated from the handlers, and completed with what all operations have in common:
//! the errors, the token, and the headers.

use std::sync::LazyLock;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use utoipa::OpenApi;
use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{RefOr, Schema};

use super::handlers::{claims, clients, consents, sidecar};
use super::openapi_examples::Examples;
use super::openapi_headers::{problem_headers, success_headers};
use sidelock_http::locks;
use sidelock_http::openapi::{Conventions, document_text, operations};
use sidelock_views::problem::{ProblemBody, ProblemCode};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Sidelock",
        description = "Locks, leases, semaphores and leader election for any service. Each app sends its requests to \
            the sidecar at http://localhost:5625. Every grant has a fencing token. Compare it where you write data: a \
            lease alone cannot guarantee that an earlier holder has stopped. Values such as `state`, `reason` and \
            `mode` are open enums, to which later versions can add values.",
        contact(name = "Sidelock", url = "https://sidelock.dev"),
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
    ),
    servers((url = "http://localhost:5625", description = "The sidecar next to the app")),
    tags(
        (name = "claims", description = "Request, renew and release locks"),
        (name = "locks", description = "Look at locks, check fencing tokens, and break locks"),
        (name = "cluster", description = "Look at deadlocks, waits and sessions in the cluster, as far as they concern the locks that this sidecar may read"),
        (name = "sidecar", description = "Look at the sidecar itself, and stop it"),
    ),
    paths(
        claims::list_claims, claims::create_claim, claims::put_claim, claims::get_claim,
        claims::renew_claim, claims::release_claim, claims::stream_claim_events,
        clients::stream_client_events, clients::renew_client,
        consents::list_consents, consents::give_consent,
        sidecar::get_index, sidecar::get_mode, sidecar::get_status, sidecar::drain, sidecar::livez,
        sidecar::readyz, sidecar::get_metrics,
        get_document,
    ),
    components(schemas(ProblemBody)),
)]
struct ApiDoc;

/// The document.
pub fn openapi() -> utoipa::openapi::OpenApi {
    let mut document = ApiDoc::openapi().merge_from(locks::openapi());
    let conventions = Conventions {
        codes: ProblemCode::SIDECAR,
        common_statuses: &[400, 401, 403, 406, 408, 429, 431, 500, 503],
        security: ("token", token_scheme()),
        public_operations: &["getLiveness", "getReadiness"],
        optional_bodies: &["renewClaim"],
        success_headers,
        problem_headers,
    };
    conventions.apply(&mut document);
    let examples = Examples::load();
    for operation in operations(&mut document) {
        if let Some("listPolicies" | "getPolicy") = operation.operation_id.as_deref() {
            remove_linearizable(operation);
        }
        examples.add_to_operation(operation);
    }
    document
}

/// The text of `openapi/sidelock.json`.
pub fn openapi_text() -> String {
    document_text(&openapi())
}

/// Show the OpenAPI document
///
/// The document describes the version that is running.
#[utoipa::path(
    get, path = "/openapi.json", operation_id = "getOpenapi", tag = "sidecar",
    responses((status = 200, description = "This document", body = serde_json::Value)),
)]
pub(super) async fn get_document() -> Response {
    static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| {
        let text = serde_json::to_vec(&openapi());
        text.expect("text and numbers always become JSON").into()
    });
    let content_type = [(header::CONTENT_TYPE, "application/json")];
    (content_type, DOCUMENT.clone()).into_response()
}

/// A sidecar has only a copy of the policies.
fn remove_linearizable(operation: &mut Operation) {
    for parameter in operation.parameters.iter_mut().flatten() {
        if let RefOr::T(parameter) = parameter
            && let Some(RefOr::T(Schema::Object(schema))) = &mut parameter.schema
            && let Some(values) = &mut schema.enum_values
        {
            values.retain(|value| value != "linearizable");
        }
    }
}

fn token_scheme() -> SecurityScheme {
    let text = "Needed if the sidecar was started with `--api-token-file`. The token is the content of that file.";
    let scheme = HttpBuilder::new().scheme(HttpAuthScheme::Bearer);
    SecurityScheme::Http(scheme.description(Some(text)).build())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidelock_config::limits;
    use sidelock_table::id::{LOCK_NAME_BYTES_MAX, PRIORITY_MAX};

    /// The attributes of utoipa accept only literals, so the limits stand there a second time.
    #[test]
    fn documented_limits_are_those_of_the_code() {
        let document = serde_json::to_value(openapi()).expect("text and numbers become JSON");
        let limits = [
            ("lock", "maxLength", LOCK_NAME_BYTES_MAX as u64),
            ("locks", "maxItems", limits::LOCKS_MAX as u64),
            ("permits", "maximum", limits::PERMITS_MAX),
            ("limit", "maximum", limits::PERMITS_MAX),
            ("ttl_ms", "minimum", limits::TTL_MS_MIN),
            ("ttl_ms", "maximum", limits::DURABLE_TTL_MS_MAX),
            ("wait_ms", "maximum", limits::WAIT_MS_MAX),
            ("min_hold_ms", "maximum", limits::DURABLE_TTL_MS_MAX),
            ("max_hold_ms", "minimum", limits::TTL_MS_MIN),
            ("max_hold_ms", "maximum", limits::MAX_HOLD_MS_MAX),
            ("value", "maxLength", limits::VALUE_BYTES_MAX as u64),
            ("priority", "maximum", u64::from(PRIORITY_MAX)),
        ];
        let claim = &document["components"]["schemas"]["ClaimRequest"]["properties"];
        for (field, keyword, limit) in limits {
            assert_eq!(claim[field][keyword], limit, "{keyword} of {field}");
        }
        let reason = &document["components"]["schemas"]["BreakRequest"]["properties"]["reason"];
        assert_eq!(reason["maxLength"], limits::REASON_BYTES_MAX as u64);
        for (path, limit) in [
            ("/v1/claims", limits::PAGE_MAX),
            ("/v1/locks", limits::PAGE_MAX),
            ("/v1/locks/{name}/history", limits::PAGE_MAX),
            ("/v1/held-locks", limits::PAGE_MAX),
            ("/v1/history", limits::PAGE_MAX),
            ("/v1/deadlocks", limits::DEADLOCKS_MAX.into()),
            ("/v1/contention", limits::CONTENDED_MAX.into()),
        ] {
            let parameters = document["paths"][path]["get"]["parameters"].as_array();
            let mut parameters = parameters.expect("the operation has parameters").iter();
            let page = parameters.find(|parameter| parameter["name"] == "limit");
            let page = page.expect("the operation has pages");
            assert_eq!(page["schema"]["maximum"], limit, "limit of {path}");
        }
    }
}
