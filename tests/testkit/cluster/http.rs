//! The HTTP client of tests.

/// Takes the place of `reqwest::Client::new`, which panics without a TLS configuration.
pub fn client() -> reqwest::Client {
    sidelock_tls::http_client::plaintext()
        .build()
        .expect("a client")
}
