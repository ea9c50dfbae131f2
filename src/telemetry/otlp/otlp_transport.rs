//! Connections to an OTLP collector, for all signals and both protocols. An `https://` endpoint gets nothing without TLS.

use std::sync::OnceLock;
use std::time::Duration;

use http::Uri;
use sidelock_config::text_file;
use sidelock_tls::http_client::{self, root_cause};
use sidelock_tls::http_resolver::HttpResolver;
use sidelock_tls::{pem, public_roots};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};

use super::otlp_config::{Protocol, Signal};

/// A signal's endpoint with its certificates. All errors are texts that name the cause.
#[derive(Clone)]
pub(crate) struct Destination {
    uri: Uri,
    timeout: Duration,
    /// Empty without TLS.
    roots: RootCertStore,
    certificate_and_key: Option<(PemFile, PemFile)>,
}

impl Destination {
    /// Reads the certificates of all signals at the start. Later, a volume that hangs would block a thread that serves.
    pub(crate) fn preload() {
        for signal in [Signal::Traces, Signal::Metrics, Signal::Logs] {
            if let Ok(Some(protocol)) = signal.protocol() {
                // The exporter reports the error.
                Self::from_environment(signal, protocol).ok();
            }
        }
    }

    /// Only the first call for a signal reads files.
    pub(crate) fn from_environment(signal: Signal, protocol: Protocol) -> Result<Self, String> {
        static LOADED: [OnceLock<Result<Destination, String>>; 3] = [const { OnceLock::new() }; 3];
        let loaded = LOADED[signal as usize].get_or_init(|| Self::load(signal, protocol));
        loaded.clone()
    }

    fn load(signal: Signal, protocol: Protocol) -> Result<Self, String> {
        // The error does not quote the endpoint, which may contain a password.
        let uri = signal.endpoint(protocol).trim().parse::<Uri>().ok();
        let uri = uri.filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        let mut destination = Self {
            uri: uri.ok_or_else(|| {
                let (variable, _) = signal.setting("ENDPOINT").unwrap_or_default();
                format!("{variable} must be a URL that begins with http:// or https://")
            })?,
            timeout: signal.timeout(),
            roots: RootCertStore::empty(),
            certificate_and_key: None,
        };
        if destination.uses_tls() {
            destination.roots = read_roots(signal)?;
            destination.certificate_and_key = read_certificate_and_key(signal)?;
        }
        Ok(destination)
    }

    /// Connects at the first request, and again after a failure. Needs a tokio runtime.
    pub(crate) fn grpc_channel(self) -> Result<Channel, String> {
        let endpoint = Endpoint::from(self.uri.clone())
            .timeout(self.timeout)
            .connect_timeout(self.timeout);
        if !self.uses_tls() {
            return Ok(endpoint.connect_with_connector_lazy(HttpResolver::connector()));
        }
        // tonic's errors would not name the file.
        self.client_config()?;
        let host = self.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let mut tls = ClientTlsConfig::new()
            .domain_name(host)
            .trust_anchors(self.roots.roots)
            .timeout(self.timeout);
        if let Some((chain, key)) = self.certificate_and_key {
            tls = tls.identity(Identity::from_pem(chain.bytes, key.bytes));
        }
        let endpoint = endpoint
            .tls_config(tls)
            .map_err(|error| root_cause(&error))?;
        Ok(endpoint.connect_with_connector_lazy(HttpResolver::connector()))
    }

    /// Uses the proxies of the environment, because a hosted collector is on the internet.
    pub(crate) fn http_client(&self) -> Result<reqwest::Client, String> {
        let builder = http_client::builder(self.client_config()?).https_only(self.uses_tls());
        builder.build().map_err(|error| root_cause(&error))
    }

    fn client_config(&self) -> Result<ClientConfig, String> {
        let builder = http_client::config_builder().with_root_certificates(self.roots.clone());
        let Some((chain, key)) = &self.certificate_and_key else {
            return Ok(builder.with_no_client_auth());
        };
        builder
            .with_client_auth_cert(
                chain.parse(pem::parse_certificates)?,
                key.parse(pem::parse_key)?,
            )
            .map_err(|error| format!("{} and {}: {error}", chain.source, key.source))
    }

    fn uses_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }
}

fn read_roots(signal: Signal) -> Result<RootCertStore, String> {
    match PemFile::read(signal, "CERTIFICATE")? {
        Some(file) => file.parse(|bytes| {
            pem::root_store(&pem::parse_certificates(bytes)?).map_err(|error| error.to_string())
        }),
        None => public_roots::load(),
    }
}

fn read_certificate_and_key(signal: Signal) -> Result<Option<(PemFile, PemFile)>, String> {
    match (
        PemFile::read(signal, "CLIENT_CERTIFICATE")?,
        PemFile::read(signal, "CLIENT_KEY")?,
    ) {
        (Some(chain), None) => Err(format!(
            "{} needs OTEL_EXPORTER_OTLP_CLIENT_KEY",
            chain.source
        )),
        (None, Some(key)) => Err(format!(
            "{} needs OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE",
            key.source
        )),
        (chain, key) => Ok(chain.zip(key)),
    }
}

#[derive(Clone)]
struct PemFile {
    /// `VARIABLE=PATH`, for errors.
    source: String,
    bytes: Vec<u8>,
}

impl PemFile {
    fn read(signal: Signal, suffix: &str) -> Result<Option<Self>, String> {
        let Some((name, path)) = signal.setting(suffix) else {
            return Ok(None);
        };
        // A private key that was pasted in must not reach the log.
        if path.contains("-----BEGIN") {
            return Err(format!(
                "{name} must be the path of a PEM file, not its content"
            ));
        }
        let source = format!("{name}={path}");
        let bytes = text_file::read(path.as_ref()).map_err(|error| format!("{source}: {error}"))?;
        Ok(Some(Self { source, bytes }))
    }

    fn parse<T>(&self, parse: impl Fn(&[u8]) -> Result<T, String>) -> Result<T, String> {
        parse(&self.bytes).map_err(|error| format!("{}: {error}", self.source))
    }
}
