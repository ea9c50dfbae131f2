//! The header `Prefer` of RFC 7240. Preferences that the sidecar does not know are ignored, as the RFC requires.

use axum::http::{HeaderMap, HeaderName, HeaderValue};

const RESPOND_ASYNC: &str = "respond-async";
const REQUIRE_RENEWALS: &str = "require-renewals";
const CANDIDATE: &str = "candidate";
const LOST: &str = "lost";

/// The header of a response that has not waited.
pub(crate) const ASYNC_APPLIED: (HeaderName, HeaderValue) = applied(RESPOND_ASYNC);
/// The header of a stream whose claims need renewals.
pub(crate) const RENEWALS_APPLIED: (HeaderName, HeaderValue) = applied(REQUIRE_RENEWALS);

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

/// Whether a claim is for an election. Not a field of the body, because earlier sidecars refuse fields that they do not know.
pub(crate) fn is_candidate(headers: &HeaderMap) -> bool {
    prefers(headers, CANDIDATE)
}

/// Whether the app releases a claim on which it could no longer rely.
pub(crate) fn reports_loss(headers: &HeaderMap) -> bool {
    prefers(headers, LOST)
}

fn prefers(headers: &HeaderMap, preference: &str) -> bool {
    let lists = headers.get_all("prefer").into_iter();
    // Every second part between quotation marks is the value of some preference.
    let unquoted = lists.flat_map(|list| list.to_str().unwrap_or("").split('"').step_by(2));
    let mut names = unquoted
        .flat_map(|text| text.split(','))
        .filter_map(|preference| preference.split([';', '=']).next());
    names.any(|name| name.trim().eq_ignore_ascii_case(preference))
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
