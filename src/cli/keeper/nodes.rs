//! Calls the nodes at their operator addresses.

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::cli::answers;
use crate::cli::client::Client;
use crate::cli::exit::Failure;
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::tls_args::TlsArgs;
use crate::views::cluster::ClusterStatusBody;

/// As in the Helm chart.
pub const NODES_MAX: u16 = 9;
const ORDINAL: &str = "{ordinal}";

#[derive(Debug, clap::Args)]
pub struct Nodes {
    /// Operator address of each node, with `{ordinal}` for the number of its pod, such as https://core-{ordinal}.nodes:5627
    #[arg(
        long,
        value_name = "URL",
        env = "SIDELOCK_KEEPER_NODE_URL",
        global = true
    )]
    node_url: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
}

/// A node, and its view of the cluster.
pub struct Node {
    pub client: Client,
    pub status: ClusterStatusBody,
}

impl Nodes {
    /// Reads the certificates anew: they may have been renewed, or have not existed when the keeper started.
    pub async fn ask(&self, node: u16) -> Result<Node, Failure> {
        let (scheme, address) = (self.template()?.0, self.address(node)?);
        let loaded = self.tls.load_credentials();
        loaded.map_err(|error| Failure::unavailable(format!("no certificate yet: {error}")))?;
        let client =
            CoreEndpoint::new(format!("{scheme}://{address}"), self.tls.clone()).client()?;
        let status: ClusterStatusBody = answers::parse(&client.get("/v1/cluster").await?)?;
        match status.node == node {
            true => Ok(Node { client, status }),
            // DNS may still have the address of an earlier pod.
            false => Err(Failure::unavailable(format!(
                "node {} answers at {address}",
                status.node
            ))),
        }
    }

    /// The first of these nodes that reports that it leads.
    pub async fn find_leader(
        &self,
        candidates: impl Iterator<Item = u16>,
    ) -> Result<Node, Failure> {
        let ask = async |node| (node, self.ask(node).await);
        let mut answers: FuturesUnordered<_> = candidates.map(ask).collect();
        let (mut has_answer, mut failures) = (false, Vec::new());
        while let Some((id, answer)) = answers.next().await {
            match answer {
                Ok(node) if node.status.leader == Some(id) => return Ok(node),
                Ok(_) => has_answer = true,
                Err(failure) => failures.push((id, failure)),
            }
        }
        let lowest = failures.into_iter().min_by_key(|(id, _)| *id);
        Err(match lowest.filter(|_| !has_answer) {
            Some((_, failure)) => failure,
            None => Failure::unavailable("no node leads the cluster"),
        })
    }

    /// `HOST:PORT` of a node.
    pub fn address(&self, node: u16) -> Result<String, Failure> {
        Ok(self.template()?.1.replace(ORDINAL, &(node - 1).to_string()))
    }

    /// A node of another cluster, with the same credentials.
    pub fn endpoint_at(&self, address: &str) -> Result<CoreEndpoint, Failure> {
        let url = format!("{}://{address}", self.template()?.0);
        Ok(CoreEndpoint::new(url, self.tls.clone()))
    }

    /// The scheme and the address of `--node-url`.
    pub fn template(&self) -> Result<(&str, &str), Failure> {
        let url = self.node_url.as_deref().filter(|url| url.contains(ORDINAL));
        let parts = url.and_then(|url| url.trim_end_matches('/').split_once("://"));
        parts.ok_or_else(|| {
            Failure::usage("pass --node-url, such as https://core-{ordinal}.nodes:5627")
        })
    }
}
