//! The options that name a node of the cluster, for commands that change the whole cluster.

use crate::cli::client::{Client, ServerKind};
use crate::cli::exit::Failure;
use crate::cli::tls_args::TlsArgs;

#[derive(Debug, clap::Args)]
pub struct CoreEndpoint {
    /// Operator address of any node: http://HOST:PORT, or https://HOST:PORT with TLS
    #[arg(
        long,
        value_name = "URL",
        env = "SIDELOCK_CORE_URL",
        global = true,
        default_value = "http://127.0.0.1:5627"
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

    pub fn client(&self) -> Result<Client, Failure> {
        let credentials = self.tls.load_credentials()?;
        Client::new(&self.core_url, ServerKind::Core, credentials.as_ref())
    }
}
