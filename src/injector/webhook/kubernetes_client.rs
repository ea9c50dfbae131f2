//! Asks the Kubernetes API server for its version, which determines whether pods can have sidecars.

use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use reqwest::{Body, Response, redirect};
use tokio::sync::watch;

use crate::kubernetes_version::KubernetesVersion;
use crate::sidecar_spec::SERVICE_ACCOUNT_DIR;
use sidelock_platform::detached;
use sidelock_tls::credentials::{CredentialFiles, Credentials};
use sidelock_tls::http_client;

/// A version takes about 400 bytes.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// From the connection to the end of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay doubles after each failure, up to the maximum.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiServer {
    /// Its IP address or name.
    pub host: String,
    pub port: u16,
    /// The certificate authorities of the API server, PEM.
    pub ca_file: PathBuf,
    /// The service account token of the injector.
    pub token_file: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum ApiServerError {
    /// A file or the connection failed. The text names it.
    #[error("{0}: {1}")]
    Io(String, #[source] io::Error),
    /// A file or the response has unexpected content.
    #[error("{0}")]
    Invalid(String),
    #[error("the API server did not respond within {REQUEST_TIMEOUT:?}")]
    Timeout,
}

impl ApiServer {
    /// The API server of the Kubernetes cluster in which this process runs. Kubernetes sets the variables in every pod.
    pub fn in_cluster() -> Self {
        let variable = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let port = variable("KUBERNETES_SERVICE_PORT").and_then(|text| text.parse().ok());
        Self {
            host: variable("KUBERNETES_SERVICE_HOST")
                .unwrap_or_else(|| "kubernetes.default.svc".to_owned()),
            port: port.unwrap_or(443),
            ca_file: format!("{SERVICE_ACCOUNT_DIR}/ca.crt").into(),
            token_file: format!("{SERVICE_ACCOUNT_DIR}/token").into(),
        }
    }

    /// Retries until the API server has returned its version.
    pub async fn discover_version(&self, version: &watch::Sender<Option<KubernetesVersion>>) {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            match self.fetch_version().await {
                Ok(kubernetes) => {
                    tracing::info!(%kubernetes, "Kubernetes version read from the API server");
                    version.send_replace(Some(kubernetes));
                    return;
                }
                Err(error) => tracing::warn!(
                    %error,
                    "cannot read the Kubernetes version; pods get no sidecars until it is known"
                ),
            }
            tokio::time::sleep(delay).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Sends one request.
    ///
    /// # Errors
    /// See [`ApiServerError`].
    pub async fn fetch_version(&self) -> Result<KubernetesVersion, ApiServerError> {
        // Without a timeout: each further attempt on a volume that hangs would only keep another thread.
        let server = self.clone();
        let files = detached::run(move || server.read_files()).await;
        let (credentials, token) = files.map_err(|error| io_error("thread", error))??;
        let version = self.request_version(&credentials, &token);
        let version = tokio::time::timeout(REQUEST_TIMEOUT, version);
        version.await.unwrap_or(Err(ApiServerError::Timeout))
    }

    /// Returns the trusted authorities and the token.
    fn read_files(&self) -> Result<(Credentials, String), ApiServerError> {
        let files = CredentialFiles {
            certificate_and_key: None,
            authorities: self.ca_file.clone(),
        };
        let credentials = Credentials::load(&files)
            .map_err(|error| ApiServerError::Invalid(error.to_string()))?;
        let token = std::fs::read_to_string(&self.token_file);
        let token = token.map_err(|error| io_error(self.token_file.display(), error))?;
        Ok((credentials, token))
    }

    async fn request_version(
        &self,
        credentials: &Credentials,
        token: &str,
    ) -> Result<KubernetesVersion, ApiServerError> {
        let address = match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        };
        let client = http_client::with_credentials(credentials)
            .map_err(|error| invalid(self.ca_file.display(), error))?
            .redirect(redirect::Policy::none())
            .build()
            .map_err(|error| invalid(&address, error))?;
        let request = client
            .get(format!("https://{address}/version"))
            .header("accept", "application/json");
        let response = request.bearer_auth(token.trim()).send().await;
        let response = response.map_err(|error| io::Error::other(http_client::root_cause(&error)));
        parse_response(response.map_err(|error| io_error(address, error))?).await
    }
}

async fn parse_response(response: Response) -> Result<KubernetesVersion, ApiServerError> {
    let status = response.status();
    if !status.is_success() {
        return Err(invalid("API server", format_args!("status {status}")));
    }
    let body = Limited::new(Body::from(response), RESPONSE_BYTES_MAX);
    let body = body.collect().await;
    let body = body.map_err(|error| invalid("response of the API server", error))?;
    KubernetesVersion::from_json(&body.to_bytes())
        .map_err(|error| invalid("response of the API server", error))
}

fn invalid(source: impl Display, error: impl Display) -> ApiServerError {
    ApiServerError::Invalid(format!("{source}: {error}"))
}

fn io_error(source: impl Display, error: io::Error) -> ApiServerError {
    ApiServerError::Io(source.to_string(), error)
}
