//! Finds the authorities of a sidecar's two certificates: the one of its connection, and the one that it has in its files now.

use std::sync::Arc;

use super::authority_users::{AuthorityUsers, CertificateUser, ListedUser};
use super::credential::{CertificateTrust, NextCertificate};
use sidelock_tls::connection::ConnectionInfo;
use sidelock_tls::credentials::Credentials;
use sidelock_tls::trust::ClientChain;

/// A TLS handshake would refuse a larger chain too.
const CHAIN_BYTES_MAX: usize = 64 << 10;
/// Verification follows no longer path.
const CHAIN_CERTIFICATES_MAX: usize = 8;

pub(super) struct CertificateWatch {
    credentials: Credentials,
    user: CertificateUser,
    presented: Arc<ClientChain>,
    offered: Option<Arc<ClientChain>>,
    /// Stays after the authority is removed, so that operators find the sidecar.
    listed: Option<ListedUser>,
}

impl CertificateWatch {
    /// `None` if the caller has no certificate.
    pub(super) fn new(credentials: Credentials, caller: &ConnectionInfo) -> Option<Self> {
        Some(Self {
            credentials,
            user: CertificateUser::Sidecar {
                identity: caller.identity.clone()?,
                address: caller.address.ip(),
            },
            presented: caller.chain.clone()?,
            offered: None,
            listed: None,
        })
    }

    /// The chain proves nothing, because anybody may have a copy. It only decides whether the sidecar is asked to reconnect.
    pub(super) fn offer(&mut self, chain: &[Vec<u8>]) {
        let is_plausible = (1..=CHAIN_CERTIFICATES_MAX).contains(&chain.len())
            && chain.iter().map(Vec::len).sum::<usize>() <= CHAIN_BYTES_MAX;
        self.offered = is_plausible.then(|| match ClientChain::from_der(chain) {
            same if same == *self.presented => Arc::clone(&self.presented),
            other => Arc::new(other),
        });
    }

    pub(super) fn review(&mut self, users: &AuthorityUsers) -> CertificateTrust {
        let authority = self.credentials.authority_of(&self.presented);
        if let Some(authority) = &authority {
            self.listed = Some(users.add(Arc::clone(authority), self.user.clone()));
        }
        let next = match self
            .offered
            .as_ref()
            .map(|it| self.credentials.authority_of(it))
        {
            None => NextCertificate::Unknown,
            Some(None) => NextCertificate::Untrusted,
            Some(next) if next == authority => NextCertificate::SameAuthority,
            Some(_) => NextCertificate::OtherAuthority,
        };
        CertificateTrust {
            is_authority_removed: authority.is_none(),
            next,
        }
    }
}
