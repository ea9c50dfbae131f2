//! Starts three nodes and two sidecars as the chart does: with TLS, rules, a name prefix and a state directory. One sidecar has a
//! token, and one a certificate. All timings are the defaults.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use sidelock::platform::clock;
use sidelock::tls::http_client;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::test_cluster::{Place, TestCluster};
use sidelock_testkit::cluster::token_signer::Signer;
use sidelock_testkit::faults::host::Host;
use sidelock_testkit::faults::site::Site;

use crate::Fallible;
use crate::client::Client;

const ISSUER: &str = "https://issuer.invalid";
const SERVICE_ACCOUNT: &str = "system:serviceaccount:shop:cart";
/// Longer than any jump of the clocks.
const VALID_DAYS: u16 = 30;

/// Calls the operators' ports of the nodes. No filter touches these calls.
#[derive(Clone)]
pub struct Monitor {
    http: reqwest::Client,
    urls: Vec<String>,
}

/// The text of `/metrics`. It is empty if the node did not answer.
pub struct Metrics(String);

/// The hosts own the processes, because their faults include kills and full log pipes. The cluster owns the certificates and rules.
pub fn start_nodes(site: &mut Site, binary: &Path, dir: &Path) -> Fallible<TestCluster> {
    let certificates = Certificates::valid_for(VALID_DAYS);
    let hosts = site.nodes.iter().map(|node| node.address.to_string());
    certificates.core_for(&certificates.authority, hosts.collect());
    certificates.issue(&certificates.authority, "till", "till");
    write_token(dir)?;
    let jwks = dir.join("jwks.json").display().to_string();
    let rule = json!({"identities": [SERVICE_ACCOUNT, "till"], "prefixes": ["shop/"], "may": ["read", "claim"]});
    let cluster = TestCluster::of(site.nodes.len().try_into()?)
        .binary(binary)
        .tls(certificates)
        .rules(&json!({"rules": [rule]}).to_string())
        .flags(&["--token-issuer", ISSUER, "--token-jwks", &jwks])
        .places(&|node, place| {
            let host = &site.nodes[usize::from(node) - 1];
            *place = Place {
                host: host.address.to_string(),
                grpc: ([0, 0, 0, 0], 5626).into(),
                http: ([0, 0, 0, 0], 5627).into(),
                data_dir: host.disk.clone(),
            };
        })
        .prepare();
    for (node, host) in (1..).zip(&mut site.nodes) {
        host.start(&cluster.member_command(node, &[]))?;
    }
    Ok(cluster)
}

pub fn start_sidecars(
    site: &mut Site,
    cluster: &TestCluster,
    binary: &Path,
    dir: &Path,
) -> Fallible<Vec<Client>> {
    let pods = [
        cluster.pod().token(&dir.join("token")),
        cluster.pod().certificate("till"),
    ];
    let mut clients = Vec::new();
    for (host, pod) in site.clients.iter_mut().zip(pods) {
        let (socket, redis) = (host.disk.join("socket"), (host.address, 6379).into());
        let mut command = pod
            .binary(binary)
            .name_prefix("shop/")
            .state_dir(&host.disk.join("state"))
            .flags(&["--identity", &host.name])
            // The apps are outside of the sidecar's network namespace. Its calls to the nodes still use TLS.
            .flags(&["--redis", &format!("{redis}"), "--insecure-plaintext"])
            .command();
        host.start(command.arg("--socket").arg(&socket))?;
        clients.push(Client::new(&host.name, socket, redis)?);
    }
    Ok(clients)
}

fn write_token(dir: &Path) -> Fallible<()> {
    let signer = Signer::new("gray");
    std::fs::write(dir.join("jwks.json"), &signer.jwks)?;
    let expiry = clock::unix_nanos() / 1_000_000_000 + u64::from(VALID_DAYS) * 86_400;
    let claims = json!({"iss": ISSUER, "aud": ["sidelock"], "sub": SERVICE_ACCOUNT, "exp": expiry});
    let token = signer.sign(&claims);
    Ok(std::fs::write(dir.join("token"), token)?)
}

impl Monitor {
    pub fn new(site: &Site, cluster: &TestCluster) -> Fallible<Self> {
        let credentials = cluster.certificates().credentials(None);
        let http = http_client::with_credentials(&credentials)?.no_proxy();
        let url = |node: &Host| format!("https://{}:5627", node.address);
        Ok(Self {
            http: http.timeout(Duration::from_secs(2)).build()?,
            urls: site.nodes.iter().map(url).collect(),
        })
    }

    /// The status and the text of a response. `node` is an index of the site's nodes.
    pub async fn get(&self, node: usize, path: &str) -> Option<(u16, String)> {
        let request = self.http.get(format!("{}{path}", self.urls[node]));
        let response = request.send().await.ok()?;
        Some((response.status().as_u16(), response.text().await.ok()?))
    }

    pub async fn metrics(&self) -> Vec<Metrics> {
        let of_node = async |node| Metrics(self.get(node, "/metrics").await.unwrap_or_default().1);
        futures::future::join_all((0..self.urls.len()).map(of_node)).await
    }

    pub async fn all_ready(&self) -> bool {
        let responses = (0..self.urls.len()).map(|node| self.get(node, "/readyz"));
        let responses = futures::future::join_all(responses).await;
        responses.iter().all(|it| matches!(it, Some((200, _))))
    }

    pub async fn has_tunnels(&self) -> bool {
        let carries = |node: &Metrics| node.value("sidelock_tunnels_carried") > Some(0);
        self.metrics().await.iter().any(carries)
    }

    /// The terms in which nodes serve now, with these nodes.
    pub async fn leaders(&self) -> Vec<(u64, usize)> {
        let nodes = self.metrics().await.into_iter().enumerate();
        let serving = nodes.filter(|(_, it)| it.value("sidelock_raft_serving") == Some(1));
        let with_term = |(node, it): (_, Metrics)| Some((it.value("sidelock_raft_term")?, node));
        serving.filter_map(with_term).collect()
    }
}

impl Metrics {
    pub fn value<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        let mut lines = self.0.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}
