//! The HTTP clients of tests.

use std::time::Duration;

use futures::future::BoxFuture;
use reqwest::{ClientBuilder, Method, RequestBuilder};
use serde_json::Value;
use sidelock_tls::credentials::Credentials;
use sidelock_tls::http_client;

use super::wait::{CALL_MAX, WAIT_MAX};

/// A node closes a connection after 10 idle seconds. A test that blocks its runtime for that long, as by running a command,
/// misses the close, and would send its next request into the dead connection.
const POOL_IDLE_MAX: Duration = Duration::from_secs(2);

/// Takes the place of `reqwest::Client::new`, which panics without a TLS configuration.
pub fn client() -> reqwest::Client {
    plain_builder().timeout(CALL_MAX).build().expect("a client")
}

pub(super) fn plain_builder() -> ClientBuilder {
    http_client::plaintext().pool_idle_timeout(POOL_IDLE_MAX)
}

pub(super) fn tls_client(credentials: &Credentials) -> reqwest::Client {
    let builder = http_client::with_credentials(credentials).expect("valid credentials");
    let builder = builder.timeout(WAIT_MAX).referer(false);
    builder.build().expect("a client")
}

/// Returns the status and the text, or `None` without a response.
pub(super) fn send(request: RequestBuilder) -> BoxFuture<'static, Option<(u16, String)>> {
    Box::pin(async move {
        let response = request.send().await.ok()?;
        Some((response.status().as_u16(), response.text().await.ok()?))
    })
}

/// Sends a request to a node over a new TLS connection. Returns the status and the text, or `None` without a response.
pub async fn send_to_node(
    credentials: &Credentials,
    method: Method,
    url: &str,
    body: Option<Value>,
) -> Option<(u16, String)> {
    let mut request = tls_client(credentials).request(method, url);
    if let Some(body) = body {
        request = request.json(&body);
    }
    send(request.header("accept", "application/json")).await
}
