//! Protects the API from web pages of other sites. A browser on this machine could be made to send requests here, even
//! if the page cannot read the responses.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Version, header};

use sidelock_ui as ui;
use sidelock_views::problem::{Problem, ProblemCode};

/// Rejects a request from a web page that is not one of the API's own pages.
pub(super) fn check_origin(allowed_hosts: &[String], request: &Request) -> Result<(), Problem> {
    check_host_header(allowed_hosts, request)?;
    check_origin_header(allowed_hosts, request.headers())?;
    if ui::is_cross_origin(request) {
        let detail = "a web page of another site or port has sent this request; \
             only this API's own pages and clients that are not browsers may use the API";
        return Err(Problem::new(ProblemCode::Forbidden, detail));
    }
    Ok(())
}

/// A site can point its own host name to this machine. The browser then sends that name.
fn check_host_header(allowed_hosts: &[String], request: &Request) -> Result<(), Problem> {
    let headers = request.headers().get_all(header::HOST).iter();
    let authority = request.uri().authority().map(|name| name.as_str());
    let mut hosts = headers
        .map(|host| host.to_str().unwrap_or(""))
        .chain(authority)
        .peekable();
    if hosts.peek().is_none() && request.version() >= Version::HTTP_11 {
        return Err(Problem::invalid("the header `Host` is missing"));
    }
    if hosts.all(|host| is_allowed(allowed_hosts, host)) {
        return Ok(());
    }
    let detail = "the header `Host` must be localhost, 127.0.0.1 or [::1], with any port, or \
         exactly a value of `--allow-host`, including its port";
    Err(Problem::new(ProblemCode::Forbidden, detail))
}

/// Other clients than browsers send no `Origin`.
fn check_origin_header(allowed_hosts: &[String], headers: &HeaderMap) -> Result<(), Problem> {
    let is_local = |origin: &HeaderValue| {
        let origin = origin.to_str().unwrap_or("");
        let host = origin.split_once("://").map_or("", |(_, host)| host);
        is_allowed(allowed_hosts, host)
    };
    if headers.get_all(header::ORIGIN).iter().all(is_local) {
        return Ok(());
    }
    let detail = "the header `Origin` must name an address of this machine; \
         web pages of other sites may not use the API";
    Err(Problem::new(ProblemCode::Forbidden, detail))
}

fn is_allowed(allowed_hosts: &[String], host: &str) -> bool {
    ui::is_loopback_host(host) || allowed_hosts.iter().any(|allowed| allowed == host)
}
