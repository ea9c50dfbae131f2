//! The options of commands that can ask either a sidecar or a node.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::lock_client::LockClient;
use crate::cli::client::{Client, ServerKind, SidecarEndpoint};
use crate::cli::exit::Failure;
use crate::cli::tls_args::TlsArgs;

#[derive(Debug, Args)]
struct EndpointOptions {
    #[command(flatten)]
    sidecar: SidecarEndpoint,
    /// Operator address of a node, to ask it instead of a sidecar. The variable counts only if no sidecar is named, and none
    /// runs at the default address
    #[arg(long, value_name = "URL", env = "SIDELOCK_CORE_URL")]
    core_url: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
}

/// Operators often have the variables of both servers set, so it matters where each URL comes from. Clap's derive hides that.
#[derive(Debug)]
pub struct LockEndpoint {
    options: EndpointOptions,
    sidecar_source: Option<ValueSource>,
    node_source: Option<ValueSource>,
}

impl LockEndpoint {
    pub fn client(&self) -> Result<LockClient, Failure> {
        match &self.options.core_url {
            Some(url) if self.prefers_node()? => {
                let credentials = self.options.tls.load_credentials()?;
                Client::new(url, ServerKind::Core, credentials.as_ref()).map(LockClient::Node)
            }
            _ => self.options.sidecar.client().map(LockClient::Sidecar),
        }
    }

    /// A variable alone never replaces a sidecar: with `--name-prefix`, the same name is another lock there.
    fn prefers_node(&self) -> Result<bool, Failure> {
        match (self.node_source, self.sidecar_source) {
            (Some(ValueSource::CommandLine), Some(ValueSource::CommandLine)) => {
                Err(Failure::usage("pass either --url or --core-url"))
            }
            (Some(ValueSource::CommandLine), _) => Ok(true),
            (_, Some(ValueSource::DefaultValue)) => Ok(self.options.sidecar.is_unused_default()),
            _ => Ok(false),
        }
    }
}

impl FromArgMatches for LockEndpoint {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self {
            options: EndpointOptions::from_arg_matches(matches)?,
            sidecar_source: matches.value_source("url"),
            node_source: matches.value_source("core_url"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for LockEndpoint {
    fn augment_args(command: Command) -> Command {
        // The command's own options follow, and are not TLS options.
        EndpointOptions::augment_args(command).next_help_heading(None::<&str>)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
