//! Builds the TLS configurations of clients and servers from PEM files. Only TLS 1.3 is supported.

use std::sync::Arc;

use bytes::Bytes;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, ClientConfig, ServerConfig};

use super::chain::{Chain, Usage};
use super::trust::{ClientChain, TrustedAuthority};
use super::{identity, pem};

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{part}: {reason}")]
    Malformed { part: &'static str, reason: String },
    #[error("certificate and key: {0}")]
    Mismatch(#[from] rustls::Error),
    #[error("authorities: {0}")]
    Authorities(#[from] VerifierBuilderError),
}

/// The contents of the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PemFiles {
    /// Certificate chain and private key. `None` if a token identifies this process.
    pub(super) certificate_and_key: Option<(Vec<u8>, Vec<u8>)>,
    /// Trusted authorities.
    pub(super) authorities: Vec<u8>,
}

/// The parsed files.
#[derive(Debug)]
pub(super) struct TlsMaterial {
    certificate_and_key: Option<CertificateAndKey>,
    authorities: Vec<CertificateDer<'static>>,
    pub(super) trusted: Vec<TrustedAuthority>,
    pub(super) own_chain: Option<Arc<ClientChain>>,
    /// The identity in our certificate, and when it expires, in seconds since 1970.
    pub(super) identity: Option<(Arc<str>, i64)>,
    /// See [`Chain::expires_at`].
    pub(super) chain_expires_at: Option<i64>,
    /// See [`Chain::presented_expires_at`].
    pub(super) presented_expires_at: Option<i64>,
    /// The trusted authorities, PEM.
    pub(super) trust_bundle: Bytes,
    /// For connections to others.
    pub(super) client_config: Arc<ClientConfig>,
}

/// Whether clients need a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    Required,
    /// Clients without a certificate have no identity.
    Optional,
}

/// Most bytes of authorities. Nodes send all of them to their sidecars in one message. The list that browsers use has a fifth
/// of this size.
const AUTHORITIES_BYTES_MAX: usize = 1 << 20;

impl TlsMaterial {
    pub(super) fn parse(pem: &PemFiles) -> Result<Self, TlsError> {
        if pem.authorities.len() > AUTHORITIES_BYTES_MAX {
            let reason = format!(
                "more than {AUTHORITIES_BYTES_MAX} bytes: keep only those that sign certificates of the cluster"
            );
            return Err(malformed("authorities", reason));
        }
        let authorities = parse_authorities(&pem.authorities)?;
        let certificate_and_key = match &pem.certificate_and_key {
            None => None,
            Some((chain, key)) => {
                let chain = pem::parse_certificates(chain)
                    .map_err(|reason| malformed("certificate", reason))?;
                let key = pem::parse_key(key).map_err(|reason| malformed("key", reason))?;
                Some((chain, key))
            }
        };
        let identity = match &certificate_and_key {
            None => None,
            Some((chain, _)) => {
                let identity = chain.first().and_then(identity::from_certificate);
                let reason = "it contains no valid identity: it needs one SPIFFE id, or a common name that is not a URI";
                Some(identity.ok_or_else(|| malformed("certificate", reason))?)
            }
        };
        let client_config = build_client_config(certificate_and_key.as_ref(), &authorities)?;
        let chain = certificate_and_key.as_ref();
        let chain = chain.map(|(chain, _)| Chain::new(chain, &authorities));
        let material = Self {
            chain_expires_at: chain.and_then(|chain| chain.expires_at()),
            presented_expires_at: chain.and_then(|chain| chain.presented_expires_at()),
            trusted: authorities
                .iter()
                .filter_map(TrustedAuthority::new)
                .collect(),
            own_chain: certificate_and_key
                .as_ref()
                .map(|(chain, _)| Arc::new(ClientChain::from_der(chain))),
            certificate_and_key,
            authorities,
            identity,
            trust_bundle: pem.authorities.clone().into(),
            client_config: Arc::new(client_config),
        };
        if material.certificate_and_key.is_some() {
            // Finds out now whether the certificate and the key match.
            material.server_config(ClientAuth::Optional, b"h2")?;
        }
        Ok(material)
    }

    /// See [`Chain::check_replacement`]. `learned` are further authorities that peers trust, PEM.
    pub(super) fn check_replacement(
        &self,
        new: &Self,
        learned: &[u8],
        usage: Usage,
    ) -> Result<(), String> {
        let (Some((old_chain, _)), Some((new_chain, _))) =
            (&self.certificate_and_key, &new.certificate_and_key)
        else {
            return Ok(());
        };
        let learned = pem::parse_certificates(learned).unwrap_or_default();
        let [old_trust, new_trust] = [self, new].map(|it| [&it.authorities[..], &learned].concat());
        let new = Chain::new(new_chain, &new_trust);
        Chain::new(old_chain, &old_trust).check_replacement(&new, usage)
    }

    /// The configuration for connections from others.
    pub(super) fn server_config(
        &self,
        client_auth: ClientAuth,
        protocol: &[u8],
    ) -> Result<ServerConfig, TlsError> {
        let Some((chain, key)) = &self.certificate_and_key else {
            return Err(malformed("certificate", "a server needs one"));
        };
        let roots = Arc::new(pem::root_store(&self.authorities)?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, pem::crypto_provider());
        let verifier: Arc<dyn ClientCertVerifier> = match client_auth {
            ClientAuth::Required => verifier.build()?,
            ClientAuth::Optional => verifier.allow_unauthenticated().build()?,
        };
        let mut config = ServerConfig::builder_with_provider(pem::crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())?;
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(config)
    }

    /// Like `client_config`, but also trusts the authorities in `bundle`.
    pub(super) fn client_config_trusting(&self, bundle: &[u8]) -> Result<ClientConfig, TlsError> {
        let mut authorities = parse_authorities(bundle)?;
        authorities.extend(self.authorities.iter().cloned());
        build_client_config(self.certificate_and_key.as_ref(), &authorities)
    }
}

type CertificateAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn build_client_config(
    certificate_and_key: Option<&CertificateAndKey>,
    authorities: &[CertificateDer<'static>],
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(pem::crypto_provider())
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(pem::root_store(authorities)?);
    let mut config = match certificate_and_key {
        Some((chain, key)) => builder.with_client_auth_cert(chain.clone(), key.clone_key())?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn parse_authorities(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::parse_certificates(pem).map_err(|reason| malformed("authorities", reason))
}

fn malformed(part: &'static str, reason: impl Into<String>) -> TlsError {
    TlsError::Malformed {
        part,
        reason: reason.into(),
    }
}
