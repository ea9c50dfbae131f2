//! The response headers in the OpenAPI document. Most headers repeat a value of the body, for proxies, logs and shells.

use utoipa::openapi::Header;

use sidelock_http::openapi::{number_header, text_header};

/// Operations that return a claim.
const CLAIM_OPERATIONS: &[&str] = &["createClaim", "putClaim", "getClaim", "renewClaim"];

/// The headers of a successful response.
pub(super) fn success_headers(operation: &str, status: u16) -> Vec<(&'static str, Header)> {
    let mut headers = vec![mode_header()];
    if CLAIM_OPERATIONS.contains(&operation) {
        headers.push(("Sidelock-Claim-Id", text_header("The claim id")));
    }
    // A stream begins before the token is known.
    let is_stream = (operation, status) == ("createClaim", 200);
    if CLAIM_OPERATIONS.contains(&operation) && !is_stream {
        headers.push((
            "Sidelock-Token",
            number_header("The fencing token, if the claim holds a single lock"),
        ));
    }
    if operation == "createClaim" && matches!(status, 201 | 202) {
        headers.push(("Location", text_header("The path of the claim")));
    }
    headers
}

/// The headers of a problem.
pub(super) fn problem_headers(status: u16) -> Vec<(&'static str, Header)> {
    let mut headers = vec![mode_header()];
    if status == 401 {
        headers.push(("WWW-Authenticate", text_header("`Bearer`")));
    }
    headers
}

fn mode_header() -> (&'static str, Header) {
    (
        "Sidelock-Mode",
        text_header("Open enum: normal, jeopardy, read-only"),
    )
}
