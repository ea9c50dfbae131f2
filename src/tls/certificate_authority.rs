//! Creates certificates for tests and try-outs. In production an authority's key must not lie in a file next to them.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use time::{Duration, OffsetDateTime};

use sidelock_platform::clock;

/// How far the clocks of other machines may be behind.
const CLOCK_SKEW_MAX: Duration = Duration::hours(1);

pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// The authority's own certificate.
    pub pem: String,
    valid_days: u16,
}

/// The subject of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subject {
    /// The identity, if there is no URI.
    pub common_name: String,
    /// Host names and IP addresses at which the subject is called.
    pub hosts: Vec<String>,
    /// SPIFFE ids. A valid identity has at most one.
    pub uris: Vec<String>,
}

/// A certificate and its private key.
pub struct IssuedCertificate {
    pub pem: String,
    pub key_pem: String,
}

impl CertificateAuthority {
    /// Creates an authority. Its certificate and all that it issues are valid for this many days from now.
    ///
    /// # Errors
    /// If the name is not valid in a certificate.
    pub fn new(name: &str, days: u16) -> Result<Self, rcgen::Error> {
        let key = KeyPair::generate()?;
        let mut params = certificate_params(name, days)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pem = params.self_signed(&key)?.pem();
        Ok(Self {
            issuer: Issuer::new(params, key),
            pem,
            valid_days: days,
        })
    }

    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate for clients and servers.
    ///
    /// # Errors
    /// If a name is not valid in a certificate.
    pub fn issue(&self, subject: &Subject) -> Result<IssuedCertificate, rcgen::Error> {
        let mut params = certificate_params(&subject.common_name, self.valid_days)?;
        for host in &subject.hosts {
            params.subject_alt_names.push(match host.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_name) => SanType::DnsName(host.as_str().try_into()?),
            });
        }
        for uri in &subject.uris {
            params
                .subject_alt_names
                .push(SanType::URI(uri.as_str().try_into()?));
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(IssuedCertificate {
            pem: certificate.pem(),
            key_pem: key.serialize_pem(),
        })
    }
}

fn certificate_params(common_name: &str, days: u16) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    let now = i64::try_from(clock::unix_nanos() / 1_000_000_000).unwrap_or(0);
    let now = OffsetDateTime::from_unix_timestamp(now).map_err(|_| rcgen::Error::Time)?;
    params.not_before = now - CLOCK_SKEW_MAX;
    params.not_after = now + Duration::days(i64::from(days));
    Ok(params)
}
