//! Options and arguments that several commands share.

use std::time::Duration;

use crate::config::{address, duration};

#[derive(Debug, Clone, clap::Args)]
pub struct MoveOptions {
    /// How long a slot may stay closed to new claims while its holders finish, up to 1m. If they take longer, the slot is not
    /// moved
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration::parse)]
    pub max_closed: Duration,
    /// Move a slot even if apps claim its locks together with locks that stay behind. Such claims are then refused
    #[arg(long)]
    pub split_claims: bool,
    /// Move a slot even if the target cluster has different policies or closed prefixes. These then apply to the moved locks
    #[arg(long)]
    pub allow_other_rules: bool,
}

/// The value of `fleet add`.
#[derive(Debug, Clone)]
pub struct NamedCluster {
    pub name: String,
    pub addresses: Vec<String>,
}

pub fn parse_cluster(text: &str) -> Result<NamedCluster, String> {
    let (name, addresses) = text
        .split_once('=')
        .ok_or("expected NAME=HOST:PORT,... such as eu-1=10.0.1.1:5627")?;
    Ok(NamedCluster {
        name: name.to_owned(),
        addresses: address::parse_host_ports(addresses).map_err(|error| error.to_string())?,
    })
}
