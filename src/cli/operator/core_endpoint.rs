//! The options that name a node of the cluster, for commands that change the whole cluster.

use crate::admin_client::{Client, ServerKind};
use crate::cli::exit::Failure;
use crate::cli::sidecar_endpoint::is_unused;
use crate::cli::tls_args::TlsArgs;

pub const CORE_URL_DEFAULT: &str = "http://127.0.0.1:5627";

#[derive(Debug, clap::Args)]
pub struct CoreEndpoint {
    /// Operator address of any node: http://HOST:PORT, or https://HOST:PORT with TLS
    #[arg(
        long,
        value_name = "URL",
        env = "SIDELOCK_CORE_URL",
        global = true,
        default_value = CORE_URL_DEFAULT
    )]
    core_url: String,
    #[command(flatten)]
    tls: TlsArgs,
}

impl CoreEndpoint {
    pub fn new(core_url: String, tls: TlsArgs) -> Self {
        Self { core_url, tls }
    }

    /// A client for a node of another cluster, with the same credentials.
    pub fn client_for(&self, address: &str) -> Result<Client, Failure> {
        let credentials = self.tls.load_credentials()?;
        let scheme = match credentials {
            Some(_) => "https",
            None => "http",
        };
        let url = format!("{scheme}://{address}");
        Client::new(&url, ServerKind::Core, credentials.as_ref())
    }

    pub fn clients_for(&self, addresses: &[String]) -> Result<Vec<Client>, Failure> {
        addresses.iter().map(|it| self.client_for(it)).collect()
    }

    pub fn client(&self) -> Result<Client, Failure> {
        let credentials = self.tls.load_credentials()?;
        // Without its scheme, the default gets the one that fits the credentials.
        let url = match self.core_url.as_str() {
            CORE_URL_DEFAULT => CORE_URL_DEFAULT.trim_start_matches("http://"),
            url => url,
        };
        Client::new(url, ServerKind::Core, credentials.as_ref())
    }

    /// Whether the URL is the default, and nothing listens there.
    pub fn is_unused_default(&self) -> bool {
        self.core_url == CORE_URL_DEFAULT && is_unused(CORE_URL_DEFAULT)
    }
}
