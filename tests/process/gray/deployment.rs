//! Starts three nodes and two sidecars as the chart does: with TLS, rules, a name prefix and a state directory. One sidecar has a
//! token, and one a certificate. All timings are the defaults.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use jsonwebtoken::jwk::{Jwk, JwkSet};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;
use sidelock::platform::clock;
use sidelock::tls::certificate_authority::{CertificateAuthority, Subject};
use sidelock::tls::credentials::{CredentialFiles, Credentials};
use sidelock::tls::http_client;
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

pub fn start_nodes(site: &mut Site, binary: &Path, dir: &Path) -> Fallible<Monitor> {
    write_certificates(site, dir)?;
    write_token(dir)?;
    let rule = json!({"identities": [SERVICE_ACCOUNT, "till"], "prefixes": ["shop/"], "may": ["read", "claim"]});
    std::fs::write(dir.join("rules.yaml"), json!({"rules": [rule]}).to_string())?;
    let peers = (1..).zip(&site.nodes);
    let peers: Vec<_> = peers.map(|(id, it)| format!("{id}={}", grpc(it))).collect();
    for (id, host) in (1..).zip(&mut site.nodes) {
        let mut command = Command::new(binary);
        command.args(["core", "--node-id", &format!("{id}")]);
        command.args(["--peers", &peers.join(","), "--token-issuer", ISSUER]);
        command.args(["--grpc", "0.0.0.0:5626", "--http", "0.0.0.0:5627"]);
        command.arg("--data-dir").arg(&host.disk);
        for (flag, file) in [
            ("--tls-ca", "ca.pem"),
            ("--tls-cert", "sidelock-core.pem"),
            ("--tls-key", "sidelock-core-key.pem"),
            ("--token-jwks", "jwks.json"),
            ("--rules", "rules.yaml"),
        ] {
            command.arg(flag).arg(dir.join(file));
        }
        host.start(&command)?;
    }
    Monitor::new(site, dir)
}

pub fn start_sidecars(site: &mut Site, binary: &Path, dir: &Path) -> Fallible<Vec<Client>> {
    let cores: Vec<_> = site.nodes.iter().map(grpc).collect();
    let credentials: [&[_]; 2] = [
        &[("--token-file", "token")],
        &[("--tls-cert", "till.pem"), ("--tls-key", "till-key.pem")],
    ];
    let mut clients = Vec::new();
    for (host, credentials) in site.clients.iter_mut().zip(credentials) {
        let (socket, redis) = (host.disk.join("socket"), (host.address, 6379).into());
        let mut command = Command::new(binary);
        command.args(["sidecar", "--core", &cores.join(",")]);
        command.args(["--identity", &host.name, "--name-prefix", "shop/"]);
        command.arg("--state-dir").arg(host.disk.join("state"));
        command.arg("--socket").arg(&socket);
        // The apps are outside of the sidecar's network namespace. Its calls to the nodes still use TLS.
        command.args(["--redis", &format!("{redis}"), "--insecure-plaintext"]);
        for (flag, file) in credentials.iter().chain(&[("--tls-ca", "ca.pem")]) {
            command.arg(flag).arg(dir.join(file));
        }
        host.start(&command)?;
        clients.push(Client::new(&host.name, socket, redis)?);
    }
    Ok(clients)
}

fn grpc(node: &Host) -> String {
    format!("{}:5626", node.address)
}

fn write_certificates(site: &Site, dir: &Path) -> Fallible<()> {
    let authority = CertificateAuthority::new("gray", VALID_DAYS)?;
    std::fs::write(dir.join("ca.pem"), &authority.pem)?;
    let nodes = site.nodes.iter().map(|node| node.address.to_string());
    for (name, hosts) in [("sidelock-core", nodes.collect()), ("till", Vec::new())] {
        let issued = authority.issue(&Subject {
            common_name: name.to_owned(),
            hosts,
            uris: Vec::new(),
        })?;
        std::fs::write(dir.join(format!("{name}.pem")), issued.pem)?;
        std::fs::write(dir.join(format!("{name}-key.pem")), issued.key_pem)?;
    }
    Ok(())
}

fn write_token(dir: &Path) -> Fallible<()> {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let key = EncodingKey::from_ec_der(pair.serialized_der());
    let mut public = Jwk::from_encoding_key(&key, Algorithm::ES256)?;
    let mut header = Header::new(Algorithm::ES256);
    header.kid = Some("gray".to_owned());
    public.common.key_id = header.kid.clone();
    let keys = serde_json::to_string(&JwkSet { keys: vec![public] })?;
    std::fs::write(dir.join("jwks.json"), keys)?;
    let expiry = clock::unix_nanos() / 1_000_000_000 + u64::from(VALID_DAYS) * 86_400;
    let claims = json!({"iss": ISSUER, "aud": ["sidelock"], "sub": SERVICE_ACCOUNT, "exp": expiry});
    let token = jsonwebtoken::encode(&header, &claims, &key)?;
    Ok(std::fs::write(dir.join("token"), token)?)
}

impl Monitor {
    fn new(site: &Site, dir: &Path) -> Fallible<Self> {
        let credentials = Credentials::load(&CredentialFiles {
            certificate_and_key: None,
            authorities: dir.join("ca.pem"),
        })?;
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
