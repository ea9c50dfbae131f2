//! The header `Prefer` of RFC 7240. Preferences that the sidecar does not know are ignored, as the RFC requires.

use axum::http::{HeaderMap, HeaderName, HeaderValue};

use sidelock_table::id::ClaimId;
use sidelock_views::problem::Problem;

const RESPOND_ASYNC: &str = "respond-async";
const REQUIRE_RENEWALS: &str = "require-renewals";
const STREAM_OUTCOMES: &str = "stream-outcomes";
const STREAM_OUTCOME: &str = "stream-outcome";
const CLAIM_CONNECTIONS: &str = "claim-connections";
const CANDIDATE: &str = "candidate";
const LOST: &str = "lost";

/// The header of a response that has not waited.
pub(crate) const ASYNC_APPLIED: (HeaderName, HeaderValue) = applied(RESPOND_ASYNC);
/// The header of a response whose outcome follows on the client's stream.
pub(crate) const OUTCOME_APPLIED: (HeaderName, HeaderValue) = applied(STREAM_OUTCOME);

const fn applied(preference: &'static str) -> (HeaderName, HeaderValue) {
    (
        HeaderName::from_static("preference-applied"),
        HeaderValue::from_static(preference),
    )
}

/// Whether the client wants a response before its request has taken effect.
pub(crate) fn prefers_async(headers: &HeaderMap) -> bool {
    prefers(headers, RESPOND_ASYNC)
}

/// Whether the claims of a client's stream are to expire when the client stops renewing them.
pub(crate) fn prefers_renewals(headers: &HeaderMap) -> bool {
    prefers(headers, REQUIRE_RENEWALS)
}

/// Whether the client of a stream can read outcomes.
pub(crate) fn prefers_outcomes(headers: &HeaderMap) -> bool {
    prefers(headers, STREAM_OUTCOMES)
}

/// The header with the preferences that a client's stream follows. They are in one line, for clients that read only the first.
pub(crate) fn applied_to_stream(headers: &HeaderMap) -> Option<(HeaderName, HeaderValue)> {
    match (prefers_renewals(headers), prefers_outcomes(headers)) {
        (true, true) => Some(applied("require-renewals, stream-outcomes")),
        (true, false) => Some(applied(REQUIRE_RENEWALS)),
        (false, true) => Some(applied(STREAM_OUTCOMES)),
        (false, false) => None,
    }
}

/// The id under which the response may come on the client's stream.
pub(crate) fn outcome_request_id(headers: &HeaderMap) -> Result<Option<ClaimId>, Problem> {
    let id = preference_value(headers, STREAM_OUTCOME).map(ClaimId::parse);
    id.transpose().map_err(|error| {
        Problem::invalid(format!(
            "the request id in `Prefer: {STREAM_OUTCOME}=ID`, without quotation marks, {error}"
        ))
    })
}

/// How many connections the client has for its claims. 0 if it does not say.
pub(crate) fn claim_connections(headers: &HeaderMap) -> Result<usize, Problem> {
    let count = preference_value(headers, CLAIM_CONNECTIONS).map_or(Ok(0), str::parse);
    let detail = || format!("`Prefer: {CLAIM_CONNECTIONS}=N` needs a whole number");
    count.map_err(|_| Problem::invalid(detail()))
}

/// Whether a claim is for an election. Not a field of the body, because earlier sidecars refuse fields that they do not know.
pub(crate) fn is_candidate(headers: &HeaderMap) -> bool {
    prefers(headers, CANDIDATE)
}

/// Whether the app releases a claim on which it could no longer rely.
pub(crate) fn reports_loss(headers: &HeaderMap) -> bool {
    prefers(headers, LOST)
}

fn prefers(headers: &HeaderMap, preference: &str) -> bool {
    preference_value(headers, preference).is_some()
}

/// Empty if the preference has no value, or a quoted one.
fn preference_value<'a>(headers: &'a HeaderMap, preference: &str) -> Option<&'a str> {
    let lists = headers.get_all("prefer").into_iter();
    // Every second part between quotation marks is the value of some preference.
    let unquoted = lists.flat_map(|list| list.to_str().unwrap_or("").split('"').step_by(2));
    unquoted
        .flat_map(|text| text.split(','))
        .filter_map(|text| text.split(';').next())
        .map(|text| text.split_once('=').unwrap_or((text, "")))
        .find(|(name, _)| name.trim().eq_ignore_ascii_case(preference))
        .map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preference_is_found_in_any_list_and_only_by_its_name() {
        for (lists, expected) in [
            (&["respond-async"][..], true),
            (&["wait=10 , Respond-Async; a=b"], true),
            (&["return=minimal", "respond-async"], true),
            (&[r#"note="a,b", respond-async"#], true),
            (&[], false),
            (&["respond-asynchronously", "a=respond-async"], false),
            (&[r#"note="a, respond-async, b""#], false),
        ] {
            let mut headers = HeaderMap::new();
            for list in lists {
                headers.append("prefer", HeaderValue::from_static(list));
            }
            assert_eq!(prefers_async(&headers), expected, "{lists:?}");
        }
    }
}
