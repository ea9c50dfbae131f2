//! The options of commands that can ask either a sidecar or a node.

use crate::admin_client::lock_client::LockClient;
use crate::admin_client::parse;
use crate::api::StatusBody;
use crate::cli::exit::Failure;
use crate::cli::operator::core_endpoint::{CORE_URL_DEFAULT, CoreEndpoint};
use crate::cli::print;
use crate::cli::sidecar_endpoint::SidecarEndpoint;
use crate::cli::sourced_args::SourcedArgs;
use crate::cli::tls_args::TlsArgs;

#[derive(Debug, clap::Args)]
pub struct EndpointOptions {
    #[command(flatten)]
    sidecar: SidecarEndpoint,
    /// Operator address of a node. With this flag, the command always asks the node. If you set only the environment variable,
    /// it may ask the sidecar instead
    #[arg(long, value_name = "URL", env = "SIDELOCK_CORE_URL")]
    core_url: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
}

/// Operators often have the variables of both servers set, so it matters where each URL comes from.
pub type LockEndpoint = SourcedArgs<EndpointOptions>;

impl LockEndpoint {
    pub async fn client(&self) -> Result<LockClient, Failure> {
        let EndpointOptions {
            sidecar,
            core_url,
            tls,
        } = &self.options;
        if !self.prefers_node().await? {
            return sidecar.client().map(LockClient::Sidecar);
        }
        let url = core_url.as_deref().unwrap_or(CORE_URL_DEFAULT);
        let node = CoreEndpoint::new(url.to_owned(), tls.clone());
        node.client().map(LockClient::Node)
    }

    async fn prefers_node(&self) -> Result<bool, Failure> {
        let EndpointOptions {
            sidecar,
            core_url,
            tls,
        } = &self.options;
        match (self.is_flag("url"), self.is_flag("core_url")) {
            (true, true) => Err(Failure::usage("pass either --url or --core-url")),
            (true, false) => Ok(false),
            (false, true) => Ok(true),
            _ if self.is_flag("tls_cert") => Ok(true),
            _ if tls.has_certificate() => self.may_replace_sidecar().await,
            _ => Ok(core_url.is_some() && !self.is_variable("url") && sidecar.is_unused_default()),
        }
    }

    /// Variables alone never replace a sidecar with `--name-prefix`: the same name is another lock there.
    async fn may_replace_sidecar(&self) -> Result<bool, Failure> {
        let sidecar = &self.options.sidecar;
        if sidecar.is_unused_default() {
            return Ok(true);
        }
        let mut asked = "the sidecar".to_owned();
        if self.options.core_url.is_some() {
            let status = sidecar.client()?.get("/v1/status").await;
            let status = status.unwrap_or_default();
            match parse(&status).ok().map(|it: StatusBody| it.name_prefix) {
                Some("") => return Ok(true),
                Some(prefix) => asked = format!("the sidecar for {prefix:?}"),
                None => {}
            }
        }
        print::note(&format!(
            "asking {asked}; to ask a node with your certificate, pass --core-url"
        ));
        Ok(false)
    }
}
