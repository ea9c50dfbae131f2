//! `sidelock healthcheck`: the health check of containers. A lost quorum does not fail it, because a restart would not help.

use std::fmt;
use std::time::Duration;

use reqwest::Method;
use tokio::time::timeout;

use super::exit::{self, CommandResult, Failure};
use super::print;
use super::tls_args::TlsArgs;
use crate::admin_client::{Client, ClientError, ServerKind, parse};
use crate::http::json::HealthBody;
use crate::tls::credentials::Credentials;

/// Most time for the whole check. Container engines count a check as failed after some seconds.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Default address of a sidecar.
const SIDECAR_URL: &str = "http://127.0.0.1:5625";
/// Default addresses of a node, without and with TLS.
const CORE_URLS: [&str; 2] = ["http://127.0.0.1:5627", "https://127.0.0.1:5627"];

/// Check whether a local sidecar or node is alive (exit code 0)
///
/// The exit code is 1 if it is not alive or does not answer within 2 seconds. Made for the HEALTHCHECK of container images,
/// which have no shell.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Server to check: http://HOST:PORT, https://HOST:PORT with TLS, or unix:PATH. Default: the sidecar on port 5625 of this
    /// machine, or the node on port 5627 if no sidecar answers
    #[arg(value_name = "URL")]
    url: Option<String>,
    /// Check whether it is ready, not only alive. A node that knows no leader is not ready
    #[arg(long)]
    ready: bool,
    #[command(flatten)]
    tls: TlsArgs,
}

pub async fn run(args: Args) -> CommandResult {
    let credentials = args.tls.load_credentials().map_err(unhealthy)?;
    let core = CORE_URLS[usize::from(credentials.is_some())];
    let urls = match &args.url {
        Some(url) => vec![url.as_str()],
        None => vec![SIDECAR_URL, core],
    };
    let path = if args.ready { "/readyz" } else { "/livez" };
    let url = check(&urls, path, credentials.as_ref()).await?;
    print::line(&format!("{url}{path}: ok"))
}

async fn check<'a>(
    urls: &[&'a str],
    path: &str,
    credentials: Option<&Credentials>,
) -> Result<&'a str, Failure> {
    let checked = timeout(CHECK_TIMEOUT, probe_in_order(urls, path, credentials)).await;
    checked.unwrap_or_else(|_elapsed| Err(unhealthy("no answer within 2 s")))
}

/// Probes the URLs until one answers. Another program may use the port of a sidecar.
async fn probe_in_order<'a>(
    urls: &[&'a str],
    path: &str,
    credentials: Option<&Credentials>,
) -> Result<&'a str, Failure> {
    let mut failures = Vec::new();
    for url in urls {
        // The API of a sidecar has no TLS, even if the sidecar itself uses TLS to call the nodes.
        let credentials = credentials.filter(|_| url.starts_with("https://"));
        let client = Client::new(url, ServerKind::Any, credentials)?;
        match client.request(Method::GET, path, None, CHECK_TIMEOUT).await {
            Ok(health) if parse::<HealthBody>(&health).is_ok() => return Ok(url),
            Ok(_other) => failures.push(format!("{url} is neither a sidecar nor a node")),
            Err(
                ClientError::NotConnected(why)
                | ClientError::Unreachable(why)
                | ClientError::WrongServer(why),
            ) => failures.push(why),
            Err(ClientError::Problem { code, detail, .. }) => {
                return Err(unhealthy(format_args!("{url}{path}: {code}: {detail}")));
            }
        }
    }
    Err(unhealthy(failures.join("; ")))
}

/// Container engines expect 0 or 1.
fn unhealthy(why: impl fmt::Display) -> Failure {
    Failure::new(exit::FAILED, why)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// No process listens there.
    const CLOSED_PORT: &str = "http://127.0.0.3:1";
    const HEALTHY: &str =
        "HTTP/1.1 200 OK\r\ncontent-length: 17\r\nconnection: close\r\n\r\n{\"status\":\"live\"}";
    const NOT_READY: &str = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 20\r\n\
        connection: close\r\n\r\n{\"code\":\"not-ready\"}";
    /// Reads the request and does not answer.
    const NO_RESPONSE: &str = "";

    /// Starts a server that answers one request.
    async fn serve_once(answer: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = [0; 1024];
            let read = stream.read(&mut request).await.expect("a request");
            assert!(request[..read].starts_with(b"GET /livez HTTP/1.1\r\n"));
            stream.write_all(answer.as_bytes()).await.expect("it waits");
            // Keep the connection open until the client closes it.
            drop(stream.read(&mut request).await);
        });
        format!("http://{address}")
    }

    async fn check_exit_code(url: &str) -> u8 {
        let checked = check(&[url], "/livez", None).await;
        checked.map_or_else(|failure| failure.exit_code, |_url| exit::OK)
    }

    #[tokio::test]
    async fn exit_code_reports_health() {
        assert_eq!(check_exit_code(&serve_once(HEALTHY).await).await, exit::OK);
        assert_eq!(
            check_exit_code(&serve_once(NOT_READY).await).await,
            exit::FAILED
        );
        assert_eq!(
            check_exit_code(&serve_once(NO_RESPONSE).await).await,
            exit::FAILED
        );
        assert_eq!(check_exit_code(CLOSED_PORT).await, exit::FAILED);
        assert_eq!(check_exit_code("unix:/nowhere/socket").await, exit::FAILED);
        assert_eq!(check_exit_code("ftp://127.0.0.3:1").await, exit::USAGE);
    }

    #[tokio::test]
    async fn next_url_is_probed_only_if_the_first_does_not_answer() {
        let (good, bad) = (serve_once(HEALTHY).await, serve_once(NOT_READY).await);
        let found = check(&[CLOSED_PORT, &good], "/livez", None).await;
        assert_eq!(found.ok(), Some(good.as_str()));
        let other = serve_once(HEALTHY).await;
        let refused = check(&[&bad, &other], "/livez", None).await;
        assert!(refused.is_err());
    }
}
