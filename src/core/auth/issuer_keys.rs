//! Gets the keys of a token issuer by OpenID Connect Discovery 1.0, section 4, and follows their rotation.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use reqwest::Url;
use serde::Deserialize;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::jwt::{JwtIssuer, JwtVerifier};
use sidelock_config::text_file;
use sidelock_tls::http_client::{self, root_cause};
use sidelock_tls::{pem, public_roots};

/// Anybody can send a token with an unknown key id, so this limits the load on the issuer.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// A key that the issuer has withdrawn is accepted for this long.
const FETCH_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// Leaves time for a slow look-up of the issuer's name.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// A sidecar waits 2 s for its stream, and then tries again.
const CALLER_WAIT: Duration = Duration::from_millis(1_500);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// The keys that the issuer published last. They stay in use while it cannot be reached.
#[derive(Debug)]
pub struct IssuerKeys {
    issuer: JwtIssuer,
    discovery_url: Url,
    http: reqwest::Client,
    verifier: watch::Sender<Option<Arc<JwtVerifier>>>,
    unknown_key: Notify,
}

#[derive(Deserialize)]
struct ProviderMetadata {
    issuer: String,
    jwks_uri: String,
}

impl IssuerKeys {
    /// Sends no request, so a node starts while the issuer is down. `authorities` is a PEM file that replaces the public
    /// certificate authorities.
    ///
    /// # Errors
    /// A message for operators.
    pub fn new(issuer: JwtIssuer, authorities: Option<&Path>) -> Result<Self, String> {
        let base = issuer.issuer.trim_end_matches('/');
        let url = Url::parse(&format!("{base}/.well-known/openid-configuration")).ok();
        let discovery_url = url
            .filter(is_secure)
            .ok_or("--token-issuer must begin with https://, unless --token-jwks gives its keys")?;
        let read_roots = |path: &Path| {
            let bytes = text_file::read(path).map_err(|error| error.to_string())?;
            pem::root_store(&pem::parse_certificates(&bytes)?).map_err(|error| error.to_string())
        };
        let roots = match authorities {
            Some(path) => {
                read_roots(path).map_err(|error| format!("--token-issuer-ca: {error}"))?
            }
            None => public_roots::load()?,
        };
        let tls = http_client::config_builder().with_root_certificates(roots);
        let mut http = reqwest::ClientBuilder::new()
            .tls_backend_preconfigured(tls.with_no_client_auth())
            .https_only(discovery_url.scheme() == "https")
            .timeout(REQUEST_TIMEOUT);
        if is_loopback(&discovery_url) {
            http = http.no_proxy();
        }
        Ok(Self {
            issuer,
            discovery_url,
            http: http.build().map_err(|error| root_cause(&error))?,
            verifier: watch::Sender::new(None),
            unknown_key: Notify::new(),
        })
    }

    pub(super) fn issuer(&self) -> &JwtIssuer {
        &self.issuer
    }

    pub(super) fn has_keys(&self) -> bool {
        self.verifier.borrow().is_some()
    }

    /// Waits briefly for new keys if the token's key is unknown. `None` if the issuer has never answered.
    pub(super) async fn verifier_for(&self, token: &str) -> Option<Arc<JwtVerifier>> {
        let mut updates = self.verifier.subscribe();
        let known = updates.borrow_and_update().clone();
        if known.is_none_or(|verifier| verifier.lacks_key_of(token)) {
            self.unknown_key.notify_one();
            timeout(CALLER_WAIT, updates.changed()).await.ok();
        }
        self.verifier.borrow().clone()
    }

    /// Keeps the keys current. Never returns.
    pub(super) async fn watch(&self) {
        let mut last_error = None;
        loop {
            let fetched = self.fetch().await;
            let stored = fetched.map(|keys| self.verifier.send_replace(Some(Arc::new(keys))));
            let error = stored.err();
            if error.is_some() && error != last_error {
                tracing::warn!(error, "cannot get the keys of the token issuer");
            }
            last_error = error;
            sleep(FETCH_INTERVAL_MIN).await;
            if last_error.is_none() {
                let rest = FETCH_INTERVAL_MAX - FETCH_INTERVAL_MIN;
                timeout(rest, self.unknown_key.notified()).await.ok();
            }
        }
    }

    async fn fetch(&self) -> Result<JwtVerifier, String> {
        let url = &self.discovery_url;
        let ProviderMetadata { issuer, jwks_uri } = serde_json::from_slice(&self.get(url).await?)
            .map_err(|error| format!("{url}: {error}"))?;
        if issuer != self.issuer.issuer {
            return Err(format!(
                "{url} names the issuer {issuer:?}: --token-issuer must be exactly that"
            ));
        }
        let keys_url = Url::parse(&jwks_uri).ok().filter(is_secure);
        let keys_url = keys_url.ok_or_else(|| format!("{url}: jwks_uri is not an https URL"))?;
        JwtVerifier::parse(&self.get(&keys_url).await?, self.issuer.clone())
            .map_err(|error| format!("{keys_url}: {error}"))
    }

    async fn get(&self, url: &Url) -> Result<Vec<u8>, String> {
        let failed = |error: reqwest::Error| format!("{url}: {}", root_cause(&error));
        let mut response = self.http.get(url.clone()).send().await.map_err(failed)?;
        if !response.status().is_success() {
            return Err(format!("{url}: {}", response.status()));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > DOCUMENT_BYTES_MAX {
                return Err(format!("{url}: larger than {DOCUMENT_BYTES_MAX} bytes"));
            }
        }
        Ok(body)
    }
}

/// Whoever can change the keys on their way can forge every identity.
fn is_secure(url: &Url) -> bool {
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url))
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}
