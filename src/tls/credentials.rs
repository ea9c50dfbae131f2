//! The certificate of this process and the authorities that it trusts, reloaded when their files change. An open
//! connection keeps the certificates with which it began.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};

use super::chain::{Usage, seconds_until};
use super::identity::since_1970;
use super::rustls_config::{ClientAuth, PemFiles, TlsError, TlsMaterial};
use super::trust::{AuthorityId, ClientChain};
use sidelock_config::watched_file::{WatchedFile, WatchedFileError};

/// Paths of PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialFiles {
    /// Certificate chain, leaf first, and private key. `None` if a token identifies this process.
    pub certificate_and_key: Option<(PathBuf, PathBuf)>,
    /// Trusted authorities.
    pub authorities: PathBuf,
}

/// Clones share the content.
#[derive(Debug, Clone)]
pub struct Credentials(Arc<SharedCredentials>);

#[derive(Debug)]
struct SharedCredentials {
    files: WatchedFile<TlsMaterial>,
    /// Authorities that the cluster has sent last, PEM.
    learned_authorities: watch::Sender<Bytes>,
}

impl Credentials {
    /// Reads the files. The caller has to run [`Self::watch`].
    ///
    /// # Errors
    /// If a file cannot be read, or the files do not match.
    pub fn load(files: &CredentialFiles) -> Result<Self, WatchedFileError> {
        let mut paths = vec![files.authorities.clone()];
        if let Some((chain, key)) = &files.certificate_and_key {
            paths.extend([chain.clone(), key.clone()]);
        }
        let files = WatchedFile::load(paths, |contents| {
            let certificate_and_key = match contents {
                [_, chain, key] => Some((chain.clone(), key.clone())),
                _ => None,
            };
            TlsMaterial::parse(&PemFiles {
                certificate_and_key,
                authorities: contents.first().cloned().unwrap_or_default(),
            })
            .map_err(|error| error.to_string())
        })?;
        Ok(Self(Arc::new(SharedCredentials {
            files,
            learned_authorities: watch::Sender::default(),
        })))
    }

    /// Reloads the files when they change, unless peers would refuse the new certificate. Never returns.
    pub async fn watch(&self, usage: Usage) {
        let check = |old: &TlsMaterial, new: &TlsMaterial| {
            let learned = self.0.learned_authorities.borrow().clone();
            old.check_replacement(new, &learned, usage)
        };
        self.0.files.watch_checked(check).await;
    }

    /// The identity in our certificate.
    pub fn identity(&self) -> Option<Arc<str>> {
        let current = self.0.files.current();
        let identity = current.identity.as_ref();
        identity.map(|(identity, _)| identity.clone())
    }

    /// When our certificate expires, since 1970.
    pub fn certificate_expires_at(&self) -> Option<Duration> {
        let current = self.0.files.current();
        Some(since_1970(current.identity.as_ref()?.1))
    }

    /// Seconds until our certificate, or one of those that sign it, expires. For metrics; negative if that has happened.
    pub fn certificate_seconds_left(&self) -> Option<f64> {
        self.0.files.current().chain_expires_at.map(seconds_until)
    }

    /// Whether nodes and sidecars refuse our certificate, because it or an intermediate one has expired.
    pub fn has_expired(&self) -> bool {
        let expires_at = self.0.files.current().presented_expires_at;
        expires_at.is_some_and(|time| seconds_until(time) < 0.0)
    }

    pub fn own_chain(&self) -> Option<Arc<ClientChain>> {
        self.0.files.current().own_chain.clone()
    }

    pub fn authority_count(&self) -> usize {
        self.0.files.current().trusted.len()
    }

    /// The authority that has signed the chain. `None` unless it is in the file now.
    pub fn authority_of(&self, chain: &ClientChain) -> Option<Arc<AuthorityId>> {
        chain.authority_among(&self.0.files.current().trusted)
    }

    /// Returns when no authority in the file signs the chain.
    pub(super) async fn until_untrusted(self, chain: Arc<ClientChain>) {
        let mut changes = self.subscribe();
        while self.authority_of(&chain).is_some() {
            changes.changed().await;
        }
    }

    /// The trusted authorities, PEM. Nodes send them to their sidecars.
    pub fn trust_bundle(&self) -> Bytes {
        self.0.files.current().trust_bundle.clone()
    }

    /// Reports changes of the files.
    pub fn subscribe(&self) -> CredentialChanges {
        CredentialChanges(self.0.files.subscribe())
    }

    /// Trusts further authorities, which a trusted node has sent. They replace those that were learned before.
    ///
    /// # Errors
    /// If `bundle` contains invalid certificates. Nothing changes then.
    pub fn learn_authorities(&self, bundle: &Bytes) -> Result<(), TlsError> {
        let learned = &self.0.learned_authorities;
        if *learned.borrow() == *bundle {
            return Ok(());
        }
        let current = self.0.files.current();
        if *bundle != current.trust_bundle {
            current.client_config_trusting(bundle)?;
            tracing::info!("the cluster has sent new trusted authorities");
        }
        learned.send_replace(bundle.clone());
        Ok(())
    }

    /// Reports what [`Self::learn_authorities`] has accepted last.
    pub(super) fn watch_learned(&self) -> watch::Receiver<Bytes> {
        self.0.learned_authorities.subscribe()
    }

    /// The configuration for connections to others.
    pub(super) fn client_config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let current = self.0.files.current();
        let learned = self.0.learned_authorities.borrow().clone();
        if learned.is_empty() || learned == current.trust_bundle {
            return Ok(Arc::clone(&current.client_config));
        }
        Ok(Arc::new(current.client_config_trusting(&learned)?))
    }

    /// The configuration for connections from others.
    pub(super) fn server_config(
        &self,
        client_auth: ClientAuth,
        protocol: &[u8],
    ) -> Result<ServerConfig, TlsError> {
        self.0.files.current().server_config(client_auth, protocol)
    }
}

/// See [`Credentials::subscribe`].
#[derive(Debug, Clone)]
pub struct CredentialChanges(watch::Receiver<Arc<TlsMaterial>>);

impl CredentialChanges {
    /// Waits for the next change. If nothing watches the files, it never returns.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Whether the files have changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        let has_changed = self.0.has_changed().unwrap_or(false);
        self.0.mark_unchanged();
        has_changed
    }
}
