//! Prepares reqwest for requests to sidecars, nodes and the Kubernetes API server. `reqwest::Client::new` panics in this
//! program: reqwest is compiled without cryptography of its own, so every client needs one of our TLS configurations.

use std::error::Error;
use std::sync::Arc;

use reqwest::ClientBuilder;
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};

use super::credentials::Credentials;
use super::http_resolver::HttpResolver;
use super::pem;
use super::rustls_config::TlsError;

/// A client for `http://` and Unix sockets. It trusts no certificate.
pub fn plaintext() -> ClientBuilder {
    let config = config_builder().with_root_certificates(RootCertStore::empty());
    direct(config.with_no_client_auth())
}

/// A client with the present certificates of `credentials`. It refuses `http://`, also after a redirect.
///
/// # Errors
/// If the trusted authorities are invalid.
pub fn with_credentials(credentials: &Credentials) -> Result<ClientBuilder, TlsError> {
    let mut config = Arc::unwrap_or_clone(credentials.client_config()?);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(direct(config).https_only(true))
}

/// Allows TLS 1.2 too, for servers that are not Sidelock.
pub fn config_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(pem::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
}

/// A client for any server. It uses the proxies of the environment.
pub fn builder(config: ClientConfig) -> ClientBuilder {
    ClientBuilder::new()
        .tls_backend_preconfigured(config)
        .dns_resolver(HttpResolver)
}

/// Proxies of the environment are for the internet, but these servers are on the local network.
fn direct(config: ClientConfig) -> ClientBuilder {
    builder(config).no_proxy()
}

/// The innermost cause is the one that people understand, such as "Connection refused".
pub fn root_cause(mut error: &dyn Error) -> String {
    while let Some(inner) = error.source() {
        error = inner;
    }
    error.to_string()
}
