//! Loads the webhook's certificate and the certificate authorities for the sidecars, and reloads them when the files change.

use std::path::PathBuf;
use std::sync::Arc;

use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::version::TLS13;

use sidelock_config::watched_file::{WatchedFile, WatchedFileError};
use sidelock_tls::chain::{Chain, Usage};
use sidelock_tls::pem;

/// The authorities are stored in an annotation, and all annotations of a pod together must fit into 256 KiB.
const CA_BUNDLE_BYTES_MAX: usize = 64 * 1024;

pub type WatchedServerConfig = WatchedFile<ServerCertificate>;
/// Certificate authorities as PEM text.
pub type WatchedCaBundle = WatchedFile<String>;

/// The webhook's certificate.
#[derive(Debug)]
pub struct ServerCertificate {
    pub(super) config: Arc<ServerConfig>,
    /// The earliest end in the chain, in seconds since 1970.
    pub(super) expires_at: i64,
    certificates: Vec<CertificateDer<'static>>,
}

impl ServerCertificate {
    /// Only the API server knows which authority it trusts.
    pub(super) fn check_replacement(&self, new: &Self) -> Result<(), String> {
        let [old, new] = [self, new].map(|it| Chain::new(&it.certificates, &[]));
        old.check_replacement(&new, Usage::Server)
    }
}

/// # Errors
/// If a file cannot be read, or the key does not belong to the certificate.
pub fn watch_server_config(
    certificate_file: PathBuf,
    key_file: PathBuf,
) -> Result<WatchedServerConfig, WatchedFileError> {
    WatchedFile::load(
        vec![certificate_file, key_file],
        |contents| match contents {
            [certificates, key] => server_config(certificates, key),
            _ => Err("expected two files".to_owned()),
        },
    )
}

/// # Errors
/// If the file cannot be read, contains no certificate, or is too large.
pub fn watch_ca_bundle(path: PathBuf) -> Result<WatchedCaBundle, WatchedFileError> {
    WatchedFile::load_one(path, parse_ca_bundle)
}

fn server_config(certificates: &[u8], key: &[u8]) -> Result<ServerCertificate, String> {
    let certificates =
        pem::parse_certificates(certificates).map_err(|error| format!("certificate: {error}"))?;
    let key = pem::parse_key(key).map_err(|error| format!("key: {error}"))?;
    let mut config = ServerConfig::builder_with_provider(pem::crypto_provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| error.to_string())?
        .with_no_client_auth()
        .with_single_cert(certificates.clone(), key)
        .map_err(|error| format!("certificate and key: {error}"))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let expires_at = Chain::new(&certificates, &[]).expires_at();
    Ok(ServerCertificate {
        config: Arc::new(config),
        expires_at: expires_at.ok_or("certificate: it is malformed")?,
        certificates,
    })
}

fn parse_ca_bundle(bytes: &[u8]) -> Result<String, String> {
    pem::parse_certificates(bytes).map_err(|error| format!("certificate: {error}"))?;
    if bytes.len() > CA_BUNDLE_BYTES_MAX {
        return Err(format!(
            "the certificate authorities must have at most {CA_BUNDLE_BYTES_MAX} bytes"
        ));
    }
    String::from_utf8(bytes.to_vec()).map_err(|_| "the file is not valid UTF-8".to_owned())
}
