//! Finds the authority behind a client's certificate, so that the certificate counts only while that authority is trusted.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::chain::now;
use super::pem;

/// Names an authority for operators.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuthorityId {
    /// SHA-256 of its certificate, in hexadecimal digits.
    pub fingerprint: String,
    /// Empty if the certificate has no common name.
    pub name: String,
}

#[derive(Debug)]
pub(super) struct TrustedAuthority {
    id: Arc<AuthorityId>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl TrustedAuthority {
    /// `None` if rustls does not accept the certificate as an authority.
    pub(super) fn new(certificate: &CertificateDer<'static>) -> Option<Self> {
        let roots = Arc::new(pem::root_store(std::slice::from_ref(certificate)).ok()?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, pem::crypto_provider());
        let id = AuthorityId {
            fingerprint: HEXLOWER.encode(&Sha256::digest(certificate)),
            name: common_name(certificate).unwrap_or_default(),
        };
        Some(Self {
            id: Arc::new(id),
            verifier: verifier.build().ok()?,
        })
    }
}

/// The certificates that a client presents, leaf first.
#[derive(Debug)]
pub struct ClientChain {
    certificates: Vec<CertificateDer<'static>>,
    /// The last successful verification. Later ones use its time, so that an expired certificate keeps its authority.
    verified: Mutex<Option<(Arc<AuthorityId>, UnixTime)>>,
}

impl ClientChain {
    pub fn from_der(certificates: &[impl AsRef<[u8]>]) -> Self {
        Self {
            certificates: certificates
                .iter()
                .map(|it| it.as_ref().to_vec().into())
                .collect(),
            verified: Mutex::default(),
        }
    }

    pub fn to_der(&self) -> Vec<Vec<u8>> {
        self.certificates.iter().map(|it| it.to_vec()).collect()
    }

    /// Checks signatures only the first time, and after the last authority has left `trusted`.
    pub(super) fn authority_among(&self, trusted: &[TrustedAuthority]) -> Option<Arc<AuthorityId>> {
        let mut verified = self.verified.lock();
        let time = match &*verified {
            Some((id, _)) if trusted.iter().any(|it| it.id == *id) => return Some(Arc::clone(id)),
            Some((_, time)) => *time,
            None => now(),
        };
        let (leaf, intermediates) = self.certificates.split_first()?;
        let found = trusted.iter().find(|it| {
            it.verifier
                .verify_client_cert(leaf, intermediates, time)
                .is_ok()
        })?;
        *verified = Some((Arc::clone(&found.id), time));
        Some(Arc::clone(&found.id))
    }
}

impl PartialEq for ClientChain {
    fn eq(&self, other: &Self) -> bool {
        self.certificates == other.certificates
    }
}

impl Eq for ClientChain {}

fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let name = parsed.subject().iter_common_name().next()?;
    Some(name.as_str().ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate_authority::{CertificateAuthority, Subject};

    #[test]
    fn a_certificate_outlasts_a_renewal_of_its_authority_but_not_a_new_key() {
        let parse = |text: &str| pem::parse_certificates(text.as_bytes()).unwrap();
        let trusted = |text: &str| TrustedAuthority::new(&parse(text)[0]).unwrap();
        let [old, new] = [(); 2].map(|()| CertificateAuthority::new("same name", 1).unwrap());
        let leaf = old.issue(&Subject::default()).unwrap().pem;
        // A client may send any further certificates.
        let chain = ClientChain::from_der(&parse(&(leaf + &new.pem)));
        let both = [trusted(&new.pem), trusted(&old.pem)];
        assert_eq!(chain.authority_among(&both).unwrap(), both[1].id);
        assert_eq!(chain.authority_among(&both[..1]), None);
        let renewed = [trusted(&old.renewed_pem(9).unwrap())];
        assert_eq!(chain.authority_among(&renewed).unwrap(), renewed[0].id);
    }
}
