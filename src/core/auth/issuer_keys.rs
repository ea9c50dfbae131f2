//! Gets the keys of a token issuer by OpenID Connect Discovery 1.0, section 4, and follows their rotation.
//!
//! Keys also come from the node's disk and from other nodes. Versions order them: a hybrid logical clock, which is the time of
//! the fetch, but at least one more than the version before. So an answer of the issuer replaces all keys that the node has
//! seen, whatever the wall clocks say.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use reqwest::Url;
use serde::Deserialize;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::jwt::{JwtIssuer, JwtVerifier};
use sidelock_config::watched_file::WatchedFile;
use sidelock_platform::clock::unix_nanos;
use sidelock_tls::http_client::{self, root_cause};
use sidelock_tls::{pem, public_roots};
use sidelock_wire::v1::{IssuerKeySet, IssuerKeysRequest};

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
    /// Follows the file with the authorities, if there is one.
    http: WatchedFile<reqwest::Client>,
    current: watch::Sender<Option<ParsedKeys>>,
    fetch_needed: Notify,
    created_unix_ms: u64,
}

#[derive(Debug)]
struct ParsedKeys {
    set: IssuerKeySet,
    verifier: Arc<JwtVerifier>,
}

impl ParsedKeys {
    fn has_same_keys(&self, other: &Self) -> bool {
        let keys = |it: &Self| it.verifier.canonical_keys().collect::<BTreeSet<_>>();
        keys(self) == keys(other)
    }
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
        let url = discovery_url.clone();
        let files = Vec::from_iter(authorities.map(Path::to_owned));
        let http = WatchedFile::load(files, move |pem| http_client_for(&url, pem.first()));
        Ok(Self {
            issuer,
            discovery_url,
            http: http.map_err(|error| format!("--token-issuer-ca: {error}"))?,
            current: watch::Sender::new(None),
            fetch_needed: Notify::new(),
            created_unix_ms: unix_ms(),
        })
    }

    pub(super) fn issuer(&self) -> &JwtIssuer {
        &self.issuer
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.current.borrow().is_some()
    }

    /// The time since the keys were fetched, by the wall clock, for metrics. Without keys, the time since the start.
    pub(crate) fn age(&self) -> Duration {
        let since = self.version().unwrap_or(self.created_unix_ms);
        Duration::from_millis(unix_ms().saturating_sub(since))
    }

    /// Waits briefly for new keys if the token's key is unknown. `None` if this node has no keys.
    pub(super) async fn verifier_for(&self, token: &str) -> Option<Arc<JwtVerifier>> {
        let mut updates = self.current.subscribe();
        if self.fetch_if_unknown(token) {
            timeout(CALLER_WAIT, updates.changed()).await.ok();
        }
        self.verifier()
    }

    /// Has the keys fetched soon if the token's key is unknown. Returns whether it is.
    pub(super) fn fetch_if_unknown(&self, token: &str) -> bool {
        let is_unknown = self.verifier().is_none_or(|it| it.lacks_key_of(token));
        if is_unknown {
            self.fetch_needed.notify_one();
        }
        is_unknown
    }

    /// Reports each fetch, and each adoption of newer keys.
    pub(super) fn subscribe(&self) -> watch::Receiver<impl Send + Sync + use<>> {
        self.current.subscribe()
    }

    /// Asks another node for newer keys.
    pub(crate) fn request(&self) -> IssuerKeysRequest {
        IssuerKeysRequest {
            issuer: self.issuer.issuer.clone(),
            known_version: self.version().unwrap_or(0),
        }
    }

    /// The keys, if they are newer than those of the node that asks.
    pub(crate) fn answer(&self, request: &IssuerKeysRequest) -> Option<IssuerKeySet> {
        let current = self.current.borrow();
        let set = &current.as_ref()?.set;
        (set.issuer == request.issuer && set.version > request.known_version).then(|| set.clone())
    }

    /// Waits for keys with a higher version.
    pub(super) async fn wait_for_newer(&self, known_version: u64) -> IssuerKeySet {
        let request = IssuerKeysRequest {
            known_version,
            ..self.request()
        };
        let mut updates = self.current.subscribe();
        loop {
            if let Some(set) = self.answer(&request) {
                return set;
            }
            // The sender lives as long as `self`.
            updates.changed().await.ok();
        }
    }

    /// Uses keys from the disk or from another node, if they are newer. `source` is for the log.
    ///
    /// # Errors
    /// If they are invalid, or of another issuer.
    pub(crate) fn adopt(&self, set: IssuerKeySet, source: &str) -> Result<(), String> {
        let offered = self.parse(set)?;
        self.current.send_if_modified(|current| {
            match current {
                Some(known) if known.set.version >= offered.set.version => return false,
                Some(known) if known.has_same_keys(&offered) => {}
                Some(_) | None => {
                    let url = &offered.set.keys_url;
                    tracing::info!(
                        source,
                        url,
                        "using keys that the token issuer published earlier"
                    );
                    // A wrong clock can make withdrawn keys look newer, so the issuer has the last word.
                    if current.is_some() {
                        self.fetch_needed.notify_one();
                    }
                }
            }
            *current = Some(offered);
            true
        });
        Ok(())
    }

    fn replace_with_fetched(&self, mut fetched: ParsedKeys) {
        self.current.send_modify(|current| {
            let known = current.as_ref().map_or(0, |known| known.set.version);
            fetched.set.version = fetched.set.version.max(known.saturating_add(1));
            *current = Some(fetched);
        });
    }

    fn parse(&self, set: IssuerKeySet) -> Result<ParsedKeys, String> {
        if set.issuer != self.issuer.issuer {
            return Err(format!("they are of the issuer {:?}", set.issuer));
        }
        let verifier = Arc::new(JwtVerifier::parse(&set.jwks, self.issuer.clone())?);
        match verifier.has_public_key() {
            true => Ok(ParsedKeys { set, verifier }),
            false => Err("it contains no valid public key".to_owned()),
        }
    }

    pub(super) fn verifier(&self) -> Option<Arc<JwtVerifier>> {
        Some(Arc::clone(&self.current.borrow().as_ref()?.verifier))
    }

    fn version(&self) -> Option<u64> {
        Some(self.current.borrow().as_ref()?.set.version)
    }

    /// Keeps the keys current. Never returns.
    pub(super) async fn watch(&self) {
        tokio::join!(self.http.watch(), self.keep_fetching());
    }

    async fn keep_fetching(&self) {
        let mut last_error = None;
        loop {
            let fetched = self.fetch().await;
            let error = fetched.map(|keys| self.replace_with_fetched(keys)).err();
            if error.is_some() && error != last_error {
                tracing::warn!(error, "cannot get the keys of the token issuer");
            }
            last_error = error;
            sleep(FETCH_INTERVAL_MIN).await;
            if last_error.is_none() {
                let rest = FETCH_INTERVAL_MAX - FETCH_INTERVAL_MIN;
                timeout(rest, self.fetch_needed.notified()).await.ok();
            }
        }
    }

    async fn fetch(&self) -> Result<ParsedKeys, String> {
        let (http, url) = (&self.http.current(), &self.discovery_url);
        let ProviderMetadata { issuer, jwks_uri } = serde_json::from_slice(&get(http, url).await?)
            .map_err(|error| format!("{url}: {error}"))?;
        if issuer != self.issuer.issuer {
            return Err(format!(
                "{url} names the issuer {issuer:?}: --token-issuer must be exactly that"
            ));
        }
        let keys_url = Url::parse(&jwks_uri).ok().filter(is_secure);
        let keys_url = keys_url.ok_or_else(|| format!("{url}: jwks_uri is not an https URL"))?;
        let set = IssuerKeySet {
            issuer,
            keys_url: jwks_uri,
            // Taken before the request: the keys may be as old as that.
            version: unix_ms(),
            jwks: get(http, &keys_url).await?,
        };
        self.parse(set)
            .map_err(|error| format!("{keys_url}: {error}"))
    }
}

/// `authorities` replace the public ones, PEM.
fn http_client_for(url: &Url, authorities: Option<&Vec<u8>>) -> Result<reqwest::Client, String> {
    let roots = match authorities {
        Some(pem) => {
            pem::root_store(&pem::parse_certificates(pem)?).map_err(|error| error.to_string())?
        }
        None => public_roots::load()?,
    };
    let tls = http_client::config_builder().with_root_certificates(roots);
    let mut http = http_client::builder(tls.with_no_client_auth())
        .https_only(url.scheme() == "https")
        .timeout(REQUEST_TIMEOUT);
    if is_loopback(url) {
        http = http.no_proxy();
    }
    http.build().map_err(|error| root_cause(&error))
}

async fn get(http: &reqwest::Client, url: &Url) -> Result<Vec<u8>, String> {
    let failed = |error: reqwest::Error| format!("{url}: {}", root_cause(&error));
    let mut response = http.get(url.clone()).send().await.map_err(failed)?;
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

fn unix_ms() -> u64 {
    unix_nanos() / 1_000_000
}

/// Whoever can change the keys on their way can forge every identity.
fn is_secure(url: &Url) -> bool {
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url))
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const ISSUER: &str = "http://127.0.0.1:1";

    fn keys() -> IssuerKeys {
        let issuer = JwtIssuer {
            issuer: ISSUER.to_owned(),
            audience: "sidelock".to_owned(),
        };
        IssuerKeys::new(issuer, None).expect("a valid issuer")
    }

    fn set(key_id: &str, version: u64) -> IssuerKeySet {
        let key = format!(r#"{{"kty": "RSA", "kid": "{key_id}", "n": "AQAB", "e": "AQAB"}}"#);
        IssuerKeySet {
            issuer: ISSUER.to_owned(),
            jwks: format!(r#"{{"keys": [{key}]}}"#).into(),
            version,
            ..IssuerKeySet::default()
        }
    }

    #[tokio::test]
    async fn only_newer_keys_of_the_same_issuer_are_adopted() {
        let (keys, any) = (keys(), keys().request());
        keys.adopt(set("current", 5), "disk").unwrap();
        keys.adopt(set("withdrawn", 4), "peer").unwrap();
        let foreign = IssuerKeySet {
            issuer: "https://elsewhere".to_owned(),
            ..set("foreign", 6)
        };
        keys.adopt(foreign, "disk").unwrap_err();
        assert_eq!(keys.answer(&any), Some(set("current", 5)));
        assert_eq!(keys.answer(&keys.request()), None);
    }

    #[tokio::test]
    async fn the_issuer_overrules_a_node_whose_clock_is_ahead() {
        let (keys, any) = (keys(), keys().request());
        keys.replace_with_fetched(keys.parse(set("current", 5)).unwrap());
        keys.adopt(set("withdrawn", 1_000), "peer").unwrap();
        assert!(keys.fetch_needed.notified().now_or_never().is_some());
        keys.replace_with_fetched(keys.parse(set("current", 6)).unwrap());
        keys.adopt(set("withdrawn", 1_000), "peer").unwrap();
        assert_eq!(keys.answer(&any), Some(set("current", 1_001)));
    }
}
