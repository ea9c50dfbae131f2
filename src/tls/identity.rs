//! Derives the identity of a client or server from its verified certificate: the SPIFFE id, else the common name.

use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

/// Longest identity, in bytes. The SPIFFE standard has the same limit for its ids.
pub const IDENTITY_BYTES_MAX: usize = 2_048;

/// Only URIs may contain this. Some authorities let applicants choose their common name, but check URIs.
const SCHEME_SEPARATOR: &str = "://";
/// Identities of service account tokens start with this. Access rules can name them, so no common name may look like one.
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// The identity in a certificate, and when the certificate expires, in seconds since 1970. Returns `None` if it contains no
/// valid identity or several: a SPIFFE certificate has exactly one URI (X.509-SVID, section 2).
pub fn from_certificate(certificate: &CertificateDer<'_>) -> Option<(Arc<str>, i64)> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let expires_at = certificate.validity().not_after.timestamp();
    let names = certificate.subject_alternative_name().ok()?;
    let uris: Vec<&str> = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        })
        .collect();
    let identity = match uris.as_slice() {
        [] => {
            let mut names = certificate.subject().iter_common_name();
            let name = names.next()?.as_str().ok()?;
            let imitates_other_kind =
                name.contains(SCHEME_SEPARATOR) || name.starts_with(SERVICE_ACCOUNT_PREFIX);
            if imitates_other_kind || names.next().is_some() {
                return None;
            }
            name
        }
        [uri] if uri.contains(SCHEME_SEPARATOR) => uri,
        [_, ..] => return None,
    };
    let has_valid_length = (1..=IDENTITY_BYTES_MAX).contains(&identity.len());
    let is_valid = has_valid_length && !identity.contains(char::is_control);
    is_valid.then(|| (identity.into(), expires_at))
}

/// Converts the time of [`from_certificate`]. Earlier times count as 1970.
pub(super) fn since_1970(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate_authority::{CertificateAuthority, Subject};
    use crate::pem;

    fn identity(subject: Subject) -> Option<Arc<str>> {
        let authority = CertificateAuthority::new("test", 1).expect("an authority");
        let issued = authority.issue(&subject).expect("a certificate");
        let certificates = pem::parse_certificates(issued.pem.as_bytes()).expect("PEM");
        from_certificate(&certificates[0]).map(|(identity, _expires_at)| identity)
    }

    #[test]
    fn a_spiffe_id_takes_precedence_over_the_common_name() {
        let both = Subject {
            common_name: "pod".to_owned(),
            uris: vec!["spiffe://example.org/ns/a/sa/b".to_owned()],
            ..Subject::default()
        };
        assert_eq!(
            identity(both).as_deref(),
            Some("spiffe://example.org/ns/a/sa/b")
        );
        let name = Subject {
            common_name: "pod".to_owned(),
            ..Subject::default()
        };
        assert_eq!(identity(name).as_deref(), Some("pod"));
    }

    #[test]
    fn a_common_name_cannot_imitate_another_kind_of_identity() {
        for name in [
            "spiffe://example.org/ns/ops/sa/oncall",
            "SPIFFE://example.org/ns/ops/sa/oncall",
            " spiffe://example.org/ns/ops/sa/oncall",
            "system:serviceaccount:ops:oncall",
            "",
        ] {
            let impostor = Subject {
                common_name: name.to_owned(),
                hosts: vec!["oncall".to_owned()],
                ..Subject::default()
            };
            assert_eq!(identity(impostor), None, "{name}");
        }
        let name = Subject {
            common_name: "system:node:a".to_owned(),
            ..Subject::default()
        };
        assert_eq!(identity(name).as_deref(), Some("system:node:a"));
        // A URI cannot imitate a common name either.
        let uri = Subject {
            common_name: "pod".to_owned(),
            uris: vec!["oncall".to_owned()],
            ..Subject::default()
        };
        assert_eq!(identity(uri), None);
    }

    #[test]
    fn a_certificate_with_two_ids_has_no_identity() {
        let two = Subject {
            common_name: "pod".to_owned(),
            uris: vec!["spiffe://a/1".to_owned(), "spiffe://a/2".to_owned()],
            ..Subject::default()
        };
        assert_eq!(identity(two), None);
    }
}
