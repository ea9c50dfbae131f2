//! Creates certificates, for `sidelock certs` and for the keeper.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, SanType,
};
use time::{Duration, OffsetDateTime};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use x509_parser::asn1_rs::Tag;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::prelude::FromDer;

use super::{identity, pem};
use sidelock_platform::clock::unix_seconds;

/// How far the clocks of other machines may be behind.
const CLOCK_SKEW_MAX: Duration = Duration::hours(1);
const AUTHORITY_KEY_USAGES: [KeyUsagePurpose; 2] =
    [KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
const TLS_USAGES: [ExtendedKeyUsagePurpose; 2] = [
    ExtendedKeyUsagePurpose::ClientAuth,
    ExtendedKeyUsagePurpose::ServerAuth,
];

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
        let key = new_key()?;
        let mut params = certificate_params(name, lifetime_of(days))?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = AUTHORITY_KEY_USAGES.to_vec();
        let pem = params.self_signed(&key)?.pem();
        Ok(Self {
            issuer: Issuer::new(params, key),
            pem,
            valid_days: days,
        })
    }

    /// An authority that exists. All that it issues is valid for this many days from now.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn load(pem: &str, key_pem: &str, days: u16) -> Result<Self, String> {
        let key = match pem::parse_key(key_pem.as_bytes())? {
            PrivateKeyDer::Pkcs1(key) => KeyPair::try_from(rsa_to_pkcs8(key.secret_pkcs1_der())?),
            key => KeyPair::try_from(&key),
        };
        let issuer = key.and_then(|key| Issuer::from_ca_cert_pem(pem, key));
        Ok(Self {
            issuer: issuer.map_err(|error| error.to_string())?,
            pem: pem.to_owned(),
            valid_days: days,
        })
    }

    /// Whether the key belongs to the first certificate in [`Self::pem`].
    pub fn has_matching_key(&self) -> bool {
        let key = self.issuer.key().public_key_raw();
        inspect(&self.pem, |it| {
            Some(*it.public_key().subject_public_key.data == *key)
        }) == Some(true)
    }

    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// A new certificate for this authority, with the same name and key, valid for this many days from now. The old and the new
    /// one verify the same certificates, so peers can change to it at any time.
    ///
    /// # Errors
    /// If the authority is not self-signed, or has restrictions such as name constraints.
    pub fn renewed_pem(&self, days: u16) -> Result<String, &'static str> {
        let renewed = inspect(&self.pem, |old| {
            let new = renewal_params(old, days)?
                .self_signed(self.issuer.key())
                .ok()?;
            let (_, parsed) = X509Certificate::from_der(new.der()).ok()?;
            let is_same = parsed.subject().as_raw() == old.subject().as_raw()
                && parsed.public_key().raw == old.public_key().raw;
            is_same.then(|| new.pem())
        });
        renewed.ok_or("only a self-signed authority without further extensions can be renewed")
    }

    /// Issues a certificate for clients and servers.
    ///
    /// # Errors
    /// If a name is not valid in a certificate.
    pub fn issue(&self, subject: &Subject) -> Result<IssuedCertificate, rcgen::Error> {
        self.issue_for(subject, lifetime_of(self.valid_days))
    }

    /// The same with a lifetime of its own.
    ///
    /// # Errors
    /// See [`Self::issue`].
    pub fn issue_for(
        &self,
        subject: &Subject,
        lifetime: std::time::Duration,
    ) -> Result<IssuedCertificate, rcgen::Error> {
        let mut params = certificate_params(&subject.common_name, lifetime)?;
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
        params.extended_key_usages = TLS_USAGES.to_vec();
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(IssuedCertificate {
            pem: certificate.pem(),
            key_pem: key.serialize_pem(),
        })
    }
}

impl Subject {
    /// The identity or a host of this subject for which the first certificate in `pem` is not valid.
    pub fn name_missing_in(&self, pem: &str) -> Option<&String> {
        let wanted = self.uris.first().unwrap_or(&self.common_name);
        let chain = pem::parse_certificates(pem.as_bytes()).unwrap_or_default();
        if chain
            .first()
            .and_then(identity::from_certificate)
            .is_none_or(|(found, _)| *found != **wanted)
        {
            return Some(wanted);
        }
        let hosts = inspect(pem, |it| Some(hosts_of(it))).unwrap_or_default();
        self.hosts
            .iter()
            .find(|host| !hosts.contains(&normalized(host)))
    }

    /// Whether the first certificate in `pem` has exactly this common name and these hosts.
    pub fn matches(&self, pem: &str) -> bool {
        let mut wanted: Vec<String> = self.hosts.iter().map(|it| normalized(it)).collect();
        wanted.sort();
        let matches = inspect(pem, |certificate| {
            let name = certificate.subject().iter_common_name().next()?;
            let mut hosts = hosts_of(certificate);
            hosts.sort();
            Some(name.as_str().ok()? == self.common_name && hosts == wanted)
        });
        matches == Some(true)
    }
}

fn normalized(host: &str) -> String {
    host.parse::<IpAddr>()
        .map_or_else(|_name| host.to_owned(), |address| address.to_string())
}

/// Whole days until the first certificate in `pem` expires. `None` if there is none.
pub fn days_left(pem: &str) -> Option<i64> {
    let expires_at = inspect(pem, |it| Some(it.validity().not_after.timestamp()))?;
    Some(Duration::seconds(expires_at - unix_seconds()).whole_days())
}

fn inspect<T>(pem: &str, read: impl FnOnce(&X509Certificate<'_>) -> Option<T>) -> Option<T> {
    let chain = pem::parse_certificates(pem.as_bytes()).ok()?;
    read(&X509Certificate::from_der(chain.first()?).ok()?.1)
}

/// Whether the first certificate in `pem` names the key of its issuer. Strict validation requires that (RFC 5280, 4.2.1.1).
pub fn names_issuer_key(pem: &str) -> bool {
    let is_present = |it: &X509Certificate<'_>| {
        let mut extensions = it.iter_extensions().map(X509Extension::parsed_extension);
        Some(extensions.any(|it| matches!(it, ParsedExtension::AuthorityKeyIdentifier(_))))
    };
    inspect(pem, is_present) == Some(true)
}

/// The host names and IP addresses for which a certificate is valid.
pub(super) fn hosts_of(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.iter().flat_map(|names| &names.value.general_names);
    names.filter_map(host_of).collect()
}

/// The parameters of a self-signed authority, with new dates. `None` if a copy would lose one of its restrictions.
fn renewal_params(old: &X509Certificate<'_>, days: u16) -> Option<CertificateParams> {
    let mut params = certificate_params("", lifetime_of(days)).ok()?;
    params.distinguished_name = DistinguishedName::new();
    for attribute in old.subject().iter_attributes() {
        let text = attribute.as_str().ok()?;
        // Peers compare names byte by byte, so the type of the string counts.
        let value = match attribute.attr_value().tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().ok()?),
            _ => DnValue::Utf8String(text.to_owned()),
        };
        let oid: Vec<u64> = attribute.attr_type().iter()?.collect();
        params
            .distinguished_name
            .push(DnType::from_oid(&oid), value);
    }
    params.key_usages = AUTHORITY_KEY_USAGES.to_vec();
    for extension in old.iter_extensions() {
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(constraints) => {
                params.is_ca = IsCa::Ca(match constraints.path_len_constraint {
                    Some(length) => BasicConstraints::Constrained(length.try_into().ok()?),
                    None => BasicConstraints::Unconstrained,
                });
            }
            ParsedExtension::SubjectKeyIdentifier(id) => {
                params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
            }
            ParsedExtension::ExtendedKeyUsage(usage) if usage.client_auth && usage.server_auth => {
                params.extended_key_usages = TLS_USAGES.to_vec();
            }
            ParsedExtension::KeyUsage(_) | ParsedExtension::AuthorityKeyIdentifier(_) => {}
            _ => return None,
        }
    }
    // The default is derived from the key, and an issuer must not use a serial number twice.
    let serial = u64::try_from(params.not_after.unix_timestamp()).ok()?;
    params.serial_number = Some(serial.into());
    (old.subject() == old.issuer() && old.is_ca()).then_some(params)
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}

/// Helm writes RSA keys as PKCS #1, and rcgen reads only PKCS #8 (RFC 5208, section 5).
fn rsa_to_pkcs8(key: &[u8]) -> Result<Vec<u8>, String> {
    const SEQUENCE: u8 = 0x30;
    const OCTET_STRING: u8 = 0x04;
    /// Version 0, and the algorithm rsaEncryption without parameters.
    const HEAD: &[u8] = b"\x02\x01\x00\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";
    // The length of every usable key takes two bytes.
    let element = |tag: u8, content: &[u8]| {
        let length = u16::try_from(content.len()).map_err(|_| "the key is too long")?;
        Ok::<_, String>([&[tag, 0x82], &length.to_be_bytes(), content].concat())
    };
    element(SEQUENCE, &[HEAD, &element(OCTET_STRING, key)?].concat())
}

/// Names the curve, because rcgen's default is P-384. With that, handshakes cost several times the CPU, and 10,000 sidecars that
/// reconnect at once miss their safe deadlines.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

pub fn lifetime_of(days: u16) -> std::time::Duration {
    Duration::days(days.into()).unsigned_abs()
}

fn certificate_params(
    common_name: &str,
    lifetime: std::time::Duration,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    let now =
        OffsetDateTime::from_unix_timestamp(unix_seconds()).map_err(|_| rcgen::Error::Time)?;
    params.not_before = now - CLOCK_SKEW_MAX;
    params.not_after = now + lifetime;
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_keys_use_p256() {
        let authority = CertificateAuthority::new("authority", 1).unwrap();
        let subject = Subject {
            common_name: "node".to_owned(),
            ..Subject::default()
        };
        let issued = authority.issue(&subject).unwrap();
        for pem in [authority.key_pem(), issued.key_pem] {
            let key = KeyPair::from_pem(&pem).unwrap();
            assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
    }
}
