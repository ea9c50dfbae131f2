//! Calls the Kubernetes API server. The injector asks for its version, which determines whether pods can have sidecars. The
//! keeper reads, changes and watches objects.

use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use reqwest::{Body, Method, Response, redirect};
use serde_json::Value;
use tokio::sync::watch;

use crate::kubernetes_version::KubernetesVersion;
use crate::sidecar_spec::SERVICE_ACCOUNT_DIR;
use sidelock_platform::backoff::Backoff;
use sidelock_platform::detached;
use sidelock_tls::credentials::{CredentialFiles, Credentials};
use sidelock_tls::http_client;

/// A version takes about 400 bytes.
const VERSION_BYTES_MAX: usize = 64 * 1024;
/// A pod takes about 15 KB.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// From the connection to the end of the response.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A write waits for the admission webhooks of other products. The API server itself gives up after 34 s.
const WRITE_TIMEOUT: Duration = Duration::from_secs(40);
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
    /// The service account token of this pod.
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
    /// The API server has refused the request, with this explanation.
    #[error("API server: status {0}{1}")]
    Status(u16, String),
    #[error("the API server did not respond within {0:?}")]
    Timeout(Duration),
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
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        loop {
            match self.fetch_version().await {
                Ok(kubernetes) => {
                    tracing::info!(%kubernetes, "Kubernetes version read from the API server");
                    version.send_replace(Some(kubernetes));
                    return;
                }
                Err(error) => tracing::warn!(
                    %error,
                    "cannot read the Kubernetes version; the injector is not ready until it is known"
                ),
            }
            tokio::time::sleep(backoff.advance()).await;
        }
    }

    /// Sends one request.
    ///
    /// # Errors
    /// See [`ApiServerError`].
    pub async fn fetch_version(&self) -> Result<KubernetesVersion, ApiServerError> {
        let version = self
            .call(Method::GET, "/version", None, VERSION_BYTES_MAX)
            .await?;
        KubernetesVersion::from_json(&version)
            .map_err(|error| invalid("response of the API server", error))
    }

    /// Reads a path. `None` if there is no such object.
    ///
    /// # Errors
    /// See [`ApiServerError`].
    pub async fn get(&self, path: &str) -> Result<Option<Bytes>, ApiServerError> {
        match self.call(Method::GET, path, None, RESPONSE_BYTES_MAX).await {
            Err(ApiServerError::Status(404, _)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Creates, changes or deletes an object. The body has a media type, which for a patch selects its kind.
    ///
    /// # Errors
    /// See [`ApiServerError`].
    pub async fn change(
        &self,
        method: Method,
        path: &str,
        body: (&str, &Value),
    ) -> Result<(), ApiServerError> {
        self.call(method, path, Some(body), RESPONSE_BYTES_MAX)
            .await?;
        Ok(())
    }

    /// Waits until a list has changed since it had this resource version, or until the server ends the watch. `list` is a
    /// path with a query. Does not notice a connection that has died, so the caller must limit the time.
    ///
    /// # Errors
    /// See [`ApiServerError`].
    pub async fn wait_for_change(&self, list: &str, version: &str) -> Result<(), ApiServerError> {
        let path = format!("{list}&watch=true&resourceVersion={version}");
        let response = self
            .send(&self.files().await?, Method::GET, &path, None)
            .await?;
        let event = check_status(response).await?.chunk().await;
        event
            .map(drop)
            .map_err(|error| invalid("watch of the API server", error))
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<(&str, &Value)>,
        bytes_max: usize,
    ) -> Result<Bytes, ApiServerError> {
        let files = self.files().await?;
        let limit = match method.is_safe() {
            true => READ_TIMEOUT,
            false => WRITE_TIMEOUT,
        };
        let response = tokio::time::timeout(limit, async {
            let response = self.send(&files, method, path, body).await?;
            read_body(check_status(response).await?, bytes_max).await
        });
        response
            .await
            .unwrap_or(Err(ApiServerError::Timeout(limit)))
    }

    /// Read for each request, because Kubernetes renews the token.
    async fn files(&self) -> Result<(Credentials, String), ApiServerError> {
        // Without a timeout: each further attempt on a volume that hangs would only keep another thread.
        let server = self.clone();
        let files = detached::run(move || server.read_files()).await;
        files.map_err(|error| io_error("thread", error))?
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

    async fn send(
        &self,
        (credentials, token): &(Credentials, String),
        method: Method,
        path: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<Response, ApiServerError> {
        let address = match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        };
        let client = http_client::with_credentials(credentials)
            .map_err(|error| invalid(self.ca_file.display(), error))?
            .redirect(redirect::Policy::none())
            .build()
            .map_err(|error| invalid(&address, error))?;
        let mut request = client
            .request(method, format!("https://{address}{path}"))
            .header("accept", "application/json, */*");
        if let Some((media_type, body)) = body {
            request = request
                .header("content-type", media_type)
                .body(body.to_string());
        }
        let response = request.bearer_auth(token.trim()).send().await;
        let response = response.map_err(|error| io::Error::other(http_client::root_cause(&error)));
        response.map_err(|error| io_error(address, error))
    }
}

/// A refusal is a `Status` object, whose message names the right or the field that is the cause.
async fn check_status(response: Response) -> Result<Response, ApiServerError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = read_body(response, VERSION_BYTES_MAX)
        .await
        .unwrap_or_default();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = body["message"].as_str().map(|text| format!(": {text}"));
    Err(ApiServerError::Status(
        status.as_u16(),
        message.unwrap_or_default(),
    ))
}

async fn read_body(response: Response, bytes_max: usize) -> Result<Bytes, ApiServerError> {
    let body = Limited::new(Body::from(response), bytes_max)
        .collect()
        .await;
    let body = body.map_err(|error| invalid("response of the API server", error))?;
    Ok(body.to_bytes())
}

fn invalid(source: impl Display, error: impl Display) -> ApiServerError {
    ApiServerError::Invalid(format!("{source}: {error}"))
}

fn io_error(source: impl Display, error: io::Error) -> ApiServerError {
    ApiServerError::Io(source.to_string(), error)
}
