//! Detects requests that a web page of another origin makes a browser send, such as images, forms and scripts.
//! Clients that are not browsers send none of the headers that are checked here.

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, header};

/// Pages that a link on another site may open. They only show something.
const LINKABLE_PAGES: &[&str] = &["/", "/ui", "/ui/", "/docs", "/docs/"];
/// Path suffixes of event streams. Opening or closing one has an effect, although the method is GET.
const STREAM_SUFFIXES: &[&str] = &["/events", "/live"];

/// Whether a page of another origin has sent the request. Another port is another origin.
pub fn is_cross_origin<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let mut sites = headers.get_all("sec-fetch-site").iter().peekable();
    if sites.peek().is_some() {
        let is_same_origin = |site: &HeaderValue| site == "same-origin" || site == "none";
        return !sites.all(is_same_origin) && !is_page_navigation(request);
    }
    // Older browsers send the page's address instead: in `Origin` with requests that change something, otherwise in
    // `Referer`. `Referer` is checked for streams only, because other clients also send it when they follow a redirect
    // to the leader.
    let path = request.uri().path();
    let is_stream = STREAM_SUFFIXES.iter().any(|end| path.ends_with(end));
    let names: &[HeaderName] = match (is_stream, request.method().is_safe()) {
        (true, _) => &[header::ORIGIN, header::REFERER],
        (false, false) => &[header::ORIGIN],
        (false, true) => &[],
    };
    let mut pages = names.iter().flat_map(|name| headers.get_all(name));
    pages.any(|page| !has_same_host(page, headers))
}

/// Whether the browser opens one of our pages in a tab, not in a frame.
fn is_page_navigation<B>(request: &Request<B>) -> bool {
    let is = |name: &str, value: &str| request.headers().get(name).is_some_and(|it| it == value);
    matches!(*request.method(), Method::GET | Method::HEAD)
        && LINKABLE_PAGES.contains(&request.uri().path())
        && is("sec-fetch-mode", "navigate")
        && is("sec-fetch-dest", "document")
}

/// Whether a URL has the host and port to which this request was sent.
fn has_same_host(url: &HeaderValue, headers: &HeaderMap) -> bool {
    let url = url.to_str().unwrap_or("");
    let (_, rest) = url.split_once("://").unwrap_or_default();
    let host = rest.split('/').next().unwrap_or("");
    let ours = headers.get(header::HOST).map(HeaderValue::as_bytes);
    ours.is_some_and(|ours| !host.is_empty() && ours.eq_ignore_ascii_case(host.as_bytes()))
}

/// Whether the value of a `Host` header names this machine, with any port.
#[inline] // Every request is checked, and `make build` does not optimise this crate.
pub fn is_loopback_host(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        // Includes `[::1]` without a port.
        _ => host,
    };
    name.eq_ignore_ascii_case("localhost") || name == "127.0.0.1" || name == "[::1]"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_foreign(method: &str, path: &str, fields: &[(&str, &str)]) -> bool {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in [("host", "localhost:5625")].iter().chain(fields) {
            request = request.header(*name, *value);
        }
        is_cross_origin(&request.body(()).expect("a request"))
    }

    #[test]
    fn requests_from_other_sites_are_detected() {
        let site = |site| ("sec-fetch-site", site);
        let image = ("sec-fetch-dest", "image");
        let (navigates, tab) = (
            ("sec-fetch-mode", "navigate"),
            ("sec-fetch-dest", "document"),
        );
        let stream = "/v1/claims/c/events?bind=true";
        for other in ["cross-site", "same-site", "new-word"] {
            assert!(is_foreign("GET", stream, &[site(other), image]), "{other}");
            assert!(is_foreign("HEAD", stream, &[site(other)]), "{other}");
            assert!(is_foreign("POST", "/v1/drain", &[site(other)]), "{other}");
            assert!(is_foreign("GET", "/v1/mode", &[site(other)]), "{other}");
            assert!(is_foreign("GET", stream, &[site(other), navigates, tab]));
            assert!(is_foreign("POST", "/ui", &[site(other), navigates, tab]));
            assert!(is_foreign("GET", "/ui", &[site(other), image]), "{other}");
            assert!(!is_foreign("GET", "/ui", &[site(other), navigates, tab]));
        }
        assert!(is_foreign(
            "GET",
            stream,
            &[site("none"), site("cross-site")]
        ));
    }

    #[test]
    fn requests_of_older_browsers_are_detected_by_origin_and_referer() {
        let stream = "/v1/claims/c/events?bind=true";
        for page in [
            ("origin", "http://localhost:3000"),
            ("origin", "null"),
            ("referer", "https://elsewhere.example/a"),
        ] {
            assert!(is_foreign("GET", stream, &[page]), "{page:?}");
            let names_origin = page.0 == "origin";
            assert_eq!(is_foreign("POST", "/v1/drain", &[page]), names_origin);
            assert!(!is_foreign("GET", "/v1/mode", &[page]), "{page:?}");
        }
    }

    #[test]
    fn our_own_page_and_other_clients_are_not_foreign() {
        let own: &[&[(&str, &str)]] = &[
            &[],
            &[("sec-fetch-site", "same-origin")],
            &[("sec-fetch-site", "none")],
            &[("origin", "http://localhost:5625")],
            &[("referer", "http://LOCALHOST:5625/ui")],
        ];
        for fields in own {
            for (method, path) in [
                ("GET", "/v1/claims/c/events?bind=true"),
                ("GET", "/ui/live"),
                ("POST", "/v1/drain"),
                ("PUT", "/v1/claims/c"),
            ] {
                assert!(
                    !is_foreign(method, path, fields),
                    "{method} {path} {fields:?}"
                );
            }
        }
    }
}
