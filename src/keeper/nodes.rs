//! Calls the nodes at their operator addresses.

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use sidelock_admin_client::exit::Failure;
use sidelock_admin_client::{Client, ServerKind};
use sidelock_tls::credentials::{CredentialFiles, Credentials};
use sidelock_views::cluster::ClusterStatusBody;

/// As in the Helm chart.
pub const NODES_MAX: u16 = 9;
const ORDINAL: &str = "{ordinal}";

pub struct Nodes {
    scheme: String,
    /// `HOST:PORT`, with [`ORDINAL`] in it.
    template: String,
    credential_files: Option<CredentialFiles>,
}

/// A node, and its view of the cluster.
pub struct Node {
    pub client: Client,
    pub status: ClusterStatusBody,
}

impl Nodes {
    /// `url` is the value of `--node-url`.
    pub fn new(
        url: Option<&str>,
        credential_files: Option<CredentialFiles>,
    ) -> Result<Self, Failure> {
        let url = url.filter(|url| url.contains(ORDINAL));
        let parts = url.and_then(|url| url.trim_end_matches('/').split_once("://"));
        let (scheme, template) = parts.ok_or_else(|| {
            Failure::usage("pass --node-url, such as https://core-{ordinal}.nodes:5627")
        })?;
        Ok(Self {
            scheme: scheme.to_owned(),
            template: template.to_owned(),
            credential_files,
        })
    }

    /// Reads the certificates anew: they may have been renewed, or have not existed when the keeper started.
    pub async fn ask(&self, node: u16) -> Result<Node, Failure> {
        let address = self.address(node);
        let loaded = self.credential_files.as_ref().map(Credentials::load);
        let credentials = loaded
            .transpose()
            .map_err(|error| Failure::unavailable(format!("no certificate yet: {error}")))?;
        let client = Client::new(
            &self.url_at(&address),
            ServerKind::Core,
            credentials.as_ref(),
        )?;
        let status: ClusterStatusBody = client.read("/v1/cluster").await?;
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
    pub fn address(&self, node: u16) -> String {
        self.template.replace(ORDINAL, &(node - 1).to_string())
    }

    /// The URL of a node of any cluster.
    pub fn url_at(&self, address: &str) -> String {
        format!("{}://{address}", self.scheme)
    }
}
