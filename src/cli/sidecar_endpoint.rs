//! The options that name a sidecar.

use std::path::PathBuf;

use super::exit::Failure;
use crate::admin_client::{Client, SIDECAR_URL_DEFAULT, ServerKind};

/// Options with the address and the token of a sidecar.
#[derive(Debug, Clone, clap::Args)]
pub struct SidecarEndpoint {
    /// URL of the sidecar: http://HOST:PORT or unix:PATH
    #[arg(
        long,
        value_name = "URL",
        env = "SIDELOCK_URL",
        default_value = SIDECAR_URL_DEFAULT
    )]
    url: String,
    /// File with the token of the sidecar's API, if the sidecar requires one
    #[arg(long, value_name = "FILE", env = "SIDELOCK_API_TOKEN_FILE")]
    api_token_file: Option<PathBuf>,
}

impl SidecarEndpoint {
    pub fn client(&self) -> Result<Client, Failure> {
        let client = Client::new(&self.url, ServerKind::Sidecar, None)?;
        Ok(client.with_token_file(self.api_token_file.clone()))
    }

    /// Whether the URL is the default, and nothing listens there.
    pub fn is_unused_default(&self) -> bool {
        self.url == SIDECAR_URL_DEFAULT && is_unused(SIDECAR_URL_DEFAULT)
    }
}

/// Whether nothing listens at a default URL.
pub fn is_unused(url: &str) -> bool {
    std::net::TcpStream::connect(url.trim_start_matches("http://")).is_err()
}
