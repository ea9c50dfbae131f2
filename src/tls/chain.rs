//! Judges our own certificate chain as a peer would: when it expires, and whether a new one can take its place.

use std::sync::Arc;

use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::certificate_authority::hosts_of;
use super::pem;
use sidelock_platform::clock::{system_time, unix_seconds};

/// How peers use a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
    ClientAndServer,
}

/// The certificates that a process presents, leaf first, and the authorities that its peers trust.
#[derive(Debug, Clone, Copy)]
pub struct Chain<'a> {
    presented: &'a [CertificateDer<'static>],
    authorities: &'a [CertificateDer<'static>],
}

/// Returns the reason for which a peer would refuse the chain.
type Check<'a> = fn(&Chain<'a>) -> Result<(), String>;

impl<'a> Chain<'a> {
    pub fn new(
        presented: &'a [CertificateDer<'static>],
        authorities: &'a [CertificateDer<'static>],
    ) -> Self {
        Self {
            presented,
            authorities,
        }
    }

    /// The earliest end in the chain, including its authority, in seconds since 1970. `None` if the leaf is malformed.
    pub fn expires_at(&self) -> Option<i64> {
        let (path, authority) = self.path();
        path.iter().chain(&authority).map(end_of).min()
    }

    /// The same without the authority. rustls ignores its dates, but Go and OpenSSL do not.
    pub(super) fn presented_expires_at(&self) -> Option<i64> {
        self.path().0.iter().map(end_of).min()
    }

    /// Refuses a new chain that fails a check which this one passes. A check that both fail says nothing: a client's
    /// certificate may be of an authority that only its server knows.
    ///
    /// # Errors
    /// Why peers would refuse `new`.
    pub fn check_replacement(&self, new: &Self, usage: Usage) -> Result<(), String> {
        if self.check_dates().is_err() {
            return Ok(());
        }
        let checks: &[Check<'a>] = match usage {
            Usage::Client => &[Self::check_dates, Self::check_as_client],
            Usage::Server => &[Self::check_dates, Self::check_as_server],
            Usage::ClientAndServer => &[
                Self::check_dates,
                Self::check_as_client,
                Self::check_as_server,
            ],
        };
        let mut passed = checks.iter().filter(|check| check(self).is_ok());
        let checked = passed.try_for_each(|check| check(new)).and_then(|()| {
            let keeps_a_host = || self.covers_a_host_of(new) || new.covers_a_host_of(self);
            match usage == Usage::Client || self.hosts().is_empty() || keeps_a_host() {
                true => Ok(()),
                false => Err("it is valid for none of the present hosts".to_owned()),
            }
        });
        checked.map_err(|reason| format!("peers would refuse the new certificate: {reason}"))
    }

    /// The leaf and the intermediate certificates that a peer needs, and the authority that signs the last of them. A file may
    /// have several versions of a renewed certificate, of which the one that lasts longest counts.
    fn path(&self) -> (Vec<X509Certificate<'a>>, Option<X509Certificate<'a>>) {
        let mut unused = parse_all(self.presented.get(1..).unwrap_or_default());
        let mut authorities = parse_all(self.authorities);
        let mut path = parse_all(self.presented.get(..1).unwrap_or_default());
        while let Some(last) = path.last() {
            if let Some(authority) = take_issuer(last, &mut authorities) {
                return (path, Some(authority));
            }
            match take_issuer(last, &mut unused) {
                Some(root) if root.issuer() == root.subject() => return (path, Some(root)),
                Some(issuer) => path.push(issuer),
                None => break,
            }
        }
        (path, None)
    }

    fn check_dates(&self) -> Result<(), String> {
        let now = unix_seconds();
        self.path().0.iter().try_for_each(|certificate| {
            let (name, validity) = (certificate.subject(), certificate.validity());
            let (start, end) = (validity.not_before, validity.not_after);
            match (start.timestamp()..=end.timestamp()).contains(&now) {
                true => Ok(()),
                false => Err(format!("{name} is valid only from {start} to {end}")),
            }
        })
    }

    fn check_as_client(&self) -> Result<(), String> {
        let (leaf, intermediates) = self.presented.split_first().ok_or("it is empty")?;
        let roots = Arc::new(pem::root_store(self.authorities).map_err(text)?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, pem::crypto_provider());
        let verifier = verifier.build().map_err(text)?;
        let verified = verifier.verify_client_cert(leaf, intermediates, now());
        verified
            .map(drop)
            .map_err(|error| format!("as a client's, {error}"))
    }

    fn check_as_server(&self) -> Result<(), String> {
        let (leaf, intermediates) = self.presented.split_first().ok_or("it is empty")?;
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(leaf).map_err(text)?,
            &pem::root_store(self.authorities).map_err(text)?,
            intermediates,
            now(),
            pem::crypto_provider().signature_verification_algorithms.all,
        )
        .map_err(|error| format!("as a server's, {error}"))
    }

    fn hosts(&self) -> Vec<String> {
        self.path().0.first().map(hosts_of).unwrap_or_default()
    }

    fn covers_a_host_of(&self, other: &Self) -> bool {
        let Some(Ok(leaf)) = self.presented.first().map(ParsedCertificate::try_from) else {
            return false;
        };
        // A wildcard is no name that a client could call.
        let hosts = other.hosts().into_iter().map(|it| it.replace('*', "any"));
        let mut names = hosts.filter_map(|host| ServerName::try_from(host).ok());
        names.any(|name| verify_server_name(&leaf, &name).is_ok())
    }
}

/// Seconds until a time since 1970, by the wall clock, for metrics. Negative if it has passed.
#[expect(
    clippy::cast_precision_loss,
    reason = "seconds since 1970 stay below 2^52"
)]
pub fn seconds_until(unix_time: i64) -> f64 {
    (unix_time - unix_seconds()) as f64
}

fn parse_all<'a>(certificates: &'a [CertificateDer<'static>]) -> Vec<X509Certificate<'a>> {
    let parsed = certificates.iter().map(|it| X509Certificate::from_der(it));
    parsed.filter_map(|it| Some(it.ok()?.1)).collect()
}

fn take_issuer<'a>(
    certificate: &X509Certificate<'_>,
    candidates: &mut Vec<X509Certificate<'a>>,
) -> Option<X509Certificate<'a>> {
    let issuers = candidates.extract_if(.., |it| {
        it.subject().as_raw() == certificate.issuer().as_raw()
            && certificate.verify_signature(Some(it.public_key())).is_ok()
    });
    issuers.max_by_key(end_of)
}

fn end_of(certificate: &X509Certificate<'_>) -> i64 {
    certificate.validity().not_after.timestamp()
}

pub(super) fn now() -> UnixTime {
    let since_1970 = system_time().duration_since(std::time::UNIX_EPOCH);
    UnixTime::since_unix_epoch(since_1970.unwrap_or_default())
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
        IsCa, KeyPair,
    };
    use time::{Duration, OffsetDateTime};

    use super::*;

    type Signer = CertifiedIssuer<'static, KeyPair>;

    /// Valid between these days from now.
    fn params(name: &str, days: [i64; 2]) -> CertificateParams {
        let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        let now = OffsetDateTime::from_unix_timestamp(unix_seconds()).expect("a time");
        [params.not_before, params.not_after] = days.map(|days| now + Duration::days(days));
        params
    }

    fn authority(name: &str, days: i64, parent: Option<&Signer>) -> Signer {
        let mut params = params(name, [-9, days]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let signed = match parent {
            Some(parent) => Signer::signed_by(params, key, parent),
            None => Signer::self_signed(params, key),
        };
        signed.expect("an authority")
    }

    fn chain(params: &CertificateParams, issuer: &Signer) -> Vec<CertificateDer<'static>> {
        let leaf = params.signed_by(&KeyPair::generate().expect("a key"), issuer);
        vec![leaf.expect("a leaf").der().clone(), issuer.der().clone()]
    }

    fn days_until(time: Option<i64>) -> i64 {
        (time.expect("an end") - unix_seconds() + 3_600) / 86_400
    }

    #[test]
    fn the_earliest_end_in_the_chain_counts() {
        for (root, issuer, leaf, presented) in [(5, 8, 9, 8), (9, 5, 8, 5), (8, 9, 5, 5)] {
            let root = authority("root", root, None);
            let issuer = authority("issuer", issuer, Some(&root));
            let certificates = chain(&params("node", [-1, leaf]), &issuer);
            // An earlier authority with the same name signs nothing here.
            let trusted = [authority("root", 1, None).der().clone(), root.der().clone()];
            let chain = Chain::new(&certificates, &trusted);
            assert_eq!(days_until(chain.expires_at()), 5);
            assert_eq!(days_until(chain.presented_expires_at()), presented);
        }
    }

    #[test]
    fn a_working_chain_is_not_replaced_by_one_that_peers_refuse() {
        let root = authority("root", 9, None);
        let issuer = authority("issuer", 9, Some(&root));
        let trusted = [root.der().clone()];
        let valid = params("*.nodes.test", [-1, 9]);
        let working = chain(&valid, &issuer);
        let check = |old: &[_], new: &[_], usage| {
            let checked =
                Chain::new(old, &trusted).check_replacement(&Chain::new(new, &trusted), usage);
            checked.err().unwrap_or_default()
        };
        let mut for_clients = valid.clone();
        for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let expired = chain(&params("*.nodes.test", [-2, -1]), &issuer);
        for (new, reason, suits_clients) in [
            (chain(&params("one.nodes.test", [-1, 2]), &root), "", true),
            (expired.clone(), "is valid only from", false),
            (
                chain(&params("*.nodes.test", [1, 2]), &issuer),
                "is valid only from",
                false,
            ),
            (
                chain(&valid, &authority("old", -1, Some(&root))),
                "CN=old is valid only",
                false,
            ),
            (working[..1].to_vec(), "UnknownIssuer", false),
            (
                chain(&valid, &authority("other", 9, None)),
                "UnknownIssuer",
                false,
            ),
            (chain(&for_clients, &issuer), "as a server's", true),
            (
                chain(&params("elsewhere", [-1, 9]), &issuer),
                "none of the present hosts",
                true,
            ),
        ] {
            let error = check(&working, &new, Usage::ClientAndServer);
            assert!(
                error.contains(reason) && error.is_empty() == reason.is_empty(),
                "{error}"
            );
            assert_eq!(
                check(&working, &new, Usage::Client).is_empty(),
                suits_clients,
                "{reason}"
            );
            assert_eq!(check(&expired, &new, Usage::ClientAndServer), "");
        }
    }

    #[test]
    fn a_certificate_of_an_authority_that_only_the_server_knows_can_be_renewed() {
        let (own, trusted) = (
            authority("clients", 9, None),
            [authority("servers", 9, None).der().clone()],
        );
        let [old, new, expired] = [5, 9, -1].map(|days| chain(&params("app", [-2, days]), &own));
        let old = Chain::new(&old, &trusted);
        old.check_replacement(&Chain::new(&new, &trusted), Usage::Client)
            .unwrap();
        old.check_replacement(&Chain::new(&expired, &trusted), Usage::Client)
            .unwrap_err();
    }
}
