//! Parses PEM files, and selects the cryptography for TLS.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, RootCertStore};

/// Parses all certificates of a file. There must be at least one.
///
/// # Errors
/// A description of the problem.
pub fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates = certificates.map_err(describe)?;
    match certificates.is_empty() {
        true => Err("it contains no certificate".to_owned()),
        false => Ok(certificates),
    }
}

/// Parses the first private key of a file.
///
/// # Errors
/// A description of the problem.
pub fn parse_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem).map_err(describe)
}

/// The library's message quotes a malformed first line. If the line breaks were lost, that line is the whole key.
fn describe(error: pem::Error) -> String {
    match error {
        pem::Error::IllegalSectionStart { .. } | pem::Error::MissingSectionEnd { .. } => {
            "-----BEGIN ...----- and -----END ...----- must each have a line of their own"
                .to_owned()
        }
        error => error.to_string(),
    }
}

/// The trusted authorities in the form that rustls needs.
///
/// # Errors
/// If one of the certificates does not belong to an authority.
pub fn root_store(authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    Ok(roots)
}

/// Ring is small, and needs only a C compiler.
#[expect(deprecated, reason = "only aws-lc has post-quantum key exchange")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
