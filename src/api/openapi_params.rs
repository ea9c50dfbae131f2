//! Parameters for the OpenAPI document only. Handlers parse the text themselves, because their error messages are
//! clearer.
#![expect(dead_code, reason = "only the schemas of these types are used")]

use utoipa::IntoParams;

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ClaimIdPath {
    /// The claim id: 1 to 128 of the characters A-Z a-z 0-9 . _ ~ -, but not "." or "..".
    #[param(
        min_length = 1,
        max_length = 128,
        pattern = "^[A-Za-z0-9._~-]+$",
        example = "c-7f3a"
    )]
    claim_id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ClientIdPath {
    /// An id that the client has chosen at random for this stream, with the syntax of a claim id.
    #[param(min_length = 1, max_length = 128, pattern = "^[A-Za-z0-9._~-]+$")]
    client_id: String,
}
