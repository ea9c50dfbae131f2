//! Starts a cluster and sidecars with certificates, as processes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sidelock::tls::certificate_authority::{CertificateAuthority, Subject};
use sidelock::tls::credentials::{CredentialFiles, Credentials};
use sidelock::tls::http_client;

use sidelock_testkit::cluster::panics;
use sidelock_testkit::cluster::ports;

use ports::free_port;

/// Longest wait for any event.
const WAIT_MAX: Duration = Duration::from_secs(30);
pub const CORE: &str = "sidelock-core";

/// An authority, and a directory with the certificates that it has issued.
pub struct Certificates {
    pub dir: tempfile::TempDir,
    pub authority: CertificateAuthority,
}

impl Certificates {
    pub fn new() -> Self {
        let certificates = Self {
            dir: tempfile::tempdir().expect("a folder"),
            authority: CertificateAuthority::new("tests", 1).expect("an authority"),
        };
        certificates.trust(&[&certificates.authority]);
        certificates.core(&certificates.authority);
        certificates
    }

    /// Writes the file of trusted authorities.
    pub fn trust(&self, authorities: &[&CertificateAuthority]) {
        let pem: String = authorities.iter().map(|one| one.pem.as_str()).collect();
        replace(&self.path("ca.pem"), &pem);
    }

    /// Issues the certificate that all nodes share.
    pub fn core(&self, authority: &CertificateAuthority) {
        let subject = Subject {
            common_name: CORE.to_owned(),
            hosts: vec!["127.0.0.1".to_owned(), "localhost".to_owned()],
            uris: Vec::new(),
        };
        self.write(authority, "core", &subject);
    }

    /// Issues a certificate for a sidecar or an operator.
    pub fn issue(&self, authority: &CertificateAuthority, file: &str, identity: &str) {
        let spiffe = identity.contains("://");
        let subject = Subject {
            common_name: file.to_owned(),
            hosts: Vec::new(),
            uris: spiffe.then(|| identity.to_owned()).into_iter().collect(),
        };
        self.write(authority, file, &subject);
    }

    /// Issues a certificate for any subject. `file` is the base name of the files.
    pub fn write(&self, authority: &CertificateAuthority, file: &str, subject: &Subject) {
        let issued = authority.issue(subject).expect("a certificate");
        replace(&self.path(&format!("{file}-key.pem")), &issued.key_pem);
        replace(&self.path(&format!("{file}.pem")), &issued.pem);
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// The TLS options for these files.
    pub fn flags(&self, file: &str) -> Vec<String> {
        let path = |name: String| self.path(&name).display().to_string();
        let flags = [
            ("--tls-cert", path(format!("{file}.pem"))),
            ("--tls-key", path(format!("{file}-key.pem"))),
            ("--tls-ca", path("ca.pem".to_owned())),
        ];
        flags
            .into_iter()
            .flat_map(|(flag, path)| [flag.to_owned(), path])
            .collect()
    }

    /// Credentials from these files that trust only the authorities in another file.
    pub fn credentials_trusting(&self, file: &str, authorities: &str) -> Credentials {
        let own = (
            self.path(&format!("{file}.pem")),
            self.path(&format!("{file}-key.pem")),
        );
        let files = CredentialFiles {
            certificate_and_key: Some(own),
            authorities: self.path(authorities),
        };
        Credentials::load(&files).expect("credentials")
    }

    pub fn credentials(&self, file: Option<&str>) -> Credentials {
        let own = file.map(|file| {
            (
                self.path(&format!("{file}.pem")),
                self.path(&format!("{file}-key.pem")),
            )
        });
        let authorities = self.path("ca.pem");
        Credentials::load(&CredentialFiles {
            certificate_and_key: own,
            authorities,
        })
        .expect("credentials")
    }
}

/// Replaces a file atomically, like Kubernetes does with secrets.
pub fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).expect("written");
    fs::rename(&new, path).expect("renamed");
}

/// Three nodes with certificates, room for a fourth, and their sidecars.
pub struct Cluster {
    pub certificates: Certificates,
    /// The running nodes, by node id.
    nodes: BTreeMap<usize, Child>,
    /// The further flags with which the nodes were started first.
    node_flags: Vec<String>,
    sidecars: Vec<Child>,
    grpc: [u16; 4],
    http: [u16; 4],
    plain: reqwest::Client,
    /// The IP address of each node that has a host name.
    named_hosts: BTreeMap<usize, String>,
    /// See [`Self::separate_networks`].
    network_library: Option<PathBuf>,
}

impl Cluster {
    /// Starts the nodes and waits for a leader. In their flags, `{node}` stands for the node id.
    pub async fn start(certificates: Certificates, more: &[&str]) -> Self {
        let mut cluster = Self::prepare(certificates, more);
        cluster.start_nodes().await;
        cluster
    }

    /// A cluster whose nodes do not run yet.
    pub fn prepare(certificates: Certificates, more: &[&str]) -> Self {
        let node_flags: Vec<String> = more.iter().map(|more| (*more).to_owned()).collect();
        Self {
            certificates,
            nodes: BTreeMap::new(),
            node_flags,
            sidecars: Vec::new(),
            grpc: [(); 4].map(|()| free_port()),
            http: [(); 4].map(|()| free_port()),
            plain: plain(),
            named_hosts: BTreeMap::new(),
            network_library: None,
        }
    }

    pub async fn start_nodes(&mut self) {
        (1..=3).for_each(|node| self.start_node_as_before(node));
        for node in 1..=3 {
            self.until_answer(node, "/readyz", 200, "").await;
        }
    }

    /// Each process that starts from now on obeys [`Self::set_network`].
    pub fn separate_networks(&mut self) {
        self.network_library = Some(crate::network::compile_library(
            self.certificates.dir.path(),
        ));
    }

    /// Gives an order of `network.c` to a process, such as `node-1` or `sidecar-0`.
    pub fn set_network(&self, process: &str, subject: &str, order: &str) {
        let dir = self.certificates.path(process);
        fs::create_dir_all(&dir).expect("a folder");
        replace(&dir.join(subject), order);
    }

    /// From its next start on, a node is called `nodeN.test` and listens at this IP address. All such nodes use one port.
    pub fn set_named_host(&mut self, node: usize, ip: &str) {
        self.grpc[node - 1] = self.grpc[0];
        self.named_hosts.insert(node, ip.to_owned());
    }

    /// Waits until a node answers a probe or a scraper with this status and these words.
    pub async fn until_answer(&self, node: usize, path: &str, status: u16, words: &str) {
        let nobody = self.certificates.credentials(None);
        let url = self.operator(node, path);
        until(&format!("{status} {words} at node {node}"), async || {
            let answer = send_to_node(&nobody, Method::GET, &url, None).await?;
            (answer.0 == status && answer.1.contains(words)).then_some(())
        })
        .await;
    }

    /// Waits until the log of a process, such as `node-1` or `sidecar-0`, contains these words.
    pub async fn until_logged(&self, process: &str, words: &str) {
        let path = self.certificates.path(&format!("{process}.log"));
        let logged = async || fs::read_to_string(&path).ok()?.find(words);
        until(&format!("{words:?} from {process}"), logged).await;
    }

    /// Starts a node that does not run, with the flags of the cluster.
    pub fn start_node_as_before(&mut self, node: usize) {
        self.start_node(node, &self.node_flags.clone());
    }

    /// Starts a node that does not run. Node 4 asks to join.
    pub fn start_node(&mut self, node: usize, more: &[String]) {
        let peers: Vec<String> = (1..=3)
            .map(|peer| format!("{peer}={}", self.grpc(peer)))
            .collect();
        let data_dir = self.certificates.path(&format!("data{node}"));
        let ip = self.named_hosts.get(&node).map_or("127.0.0.1", |ip| ip);
        let mut args = vec!["core".to_owned(), "--node-id".to_owned(), node.to_string()];
        for (flag, value) in [
            ("--grpc", format!("{ip}:{}", self.grpc_port(node))),
            ("--http", format!("127.0.0.1:{}", self.http[node - 1])),
            ("--data-dir", data_dir.display().to_string()),
            match node {
                4 => ("--join", self.grpc(1)),
                _ => ("--peers", peers.join(",")),
            },
        ] {
            args.extend([flag.to_owned(), value]);
        }
        args.extend(self.certificates.flags("core"));
        args.extend(
            more.iter()
                .map(|it| it.replace("{node}", &node.to_string())),
        );
        let child = self.start_process(&format!("node-{node}"), &args);
        assert!(self.nodes.insert(node, child).is_none(), "node {node} runs");
    }

    /// Kills a node.
    pub fn stop_node(&mut self, node: usize) {
        end(&mut self.nodes.remove(&node).expect("the node runs"));
    }

    /// Stops a node with SIGTERM. Returns its exit code.
    pub async fn terminate_node(&mut self, node: usize) -> Option<i32> {
        let child = self.nodes.get_mut(&node).expect("the node runs");
        kill_process(Pid::from_child(child), Signal::TERM).expect("it lives");
        let child = RefCell::new(child);
        let ended = async || child.borrow_mut().try_wait().expect("it is our child");
        until("the exit", ended).await.code()
    }

    /// Waits for a leader that serves.
    pub async fn leader(&self) -> usize {
        self.leader_seen_with(&self.certificates.credentials(None))
            .await
    }

    async fn leader_seen_with(&self, probe: &Credentials) -> usize {
        until("a leader", async || {
            for node in self.nodes.keys() {
                let url = self.operator(*node, "/metrics");
                let metrics = send_to_node(probe, Method::GET, &url, None).await;
                if metrics.is_some_and(|(_, text)| text.contains("sidelock_raft_serving 1\n")) {
                    return Some(*node);
                }
            }
            None
        })
        .await
    }

    pub fn cores(&self) -> String {
        let cores = (1..=3).map(|node| self.grpc(node));
        cores.collect::<Vec<_>>().join(",")
    }

    pub fn grpc(&self, node: usize) -> String {
        match self.named_hosts.contains_key(&node) {
            true => format!("node{node}.test:{}", self.grpc_port(node)),
            false => format!("127.0.0.1:{}", self.grpc_port(node)),
        }
    }

    pub fn grpc_port(&self, node: usize) -> u16 {
        self.grpc[node - 1]
    }

    /// A URL on the operator port of a node.
    pub fn operator(&self, node: usize, path: &str) -> String {
        format!("https://127.0.0.1:{}{path}", self.http[node - 1])
    }

    /// Starts a sidecar. Returns its URL once it answers.
    pub async fn sidecar(&mut self, flags: &[String]) -> String {
        self.sidecar_of(&self.cores(), flags).await
    }

    /// As [`Self::sidecar`], with this value of `--core`.
    pub async fn sidecar_of(&mut self, cores: &str, flags: &[String]) -> String {
        let http = format!("127.0.0.1:{}", free_port());
        let mut args: Vec<String> = ["sidecar", "--core", cores, "--http", &http]
            .map(str::to_owned)
            .into();
        args.extend_from_slice(flags);
        let name = format!("sidecar-{}", self.sidecars.len());
        self.sidecars.push(self.start_process(&name, &args));
        let url = format!("http://{http}");
        until("a sidecar", async || {
            self.plain.get(format!("{url}/livez")).send().await.ok()
        })
        .await;
        url
    }

    /// Starts a sidecar with a certificate. Returns its URL once it has a session.
    pub async fn certified(&mut self, file: &str) -> String {
        let url = self.sidecar(&self.certificates.flags(file)).await;
        until("a session", async || self.session(&url).await).await;
        url
    }

    /// The session id of a sidecar, if it has one.
    pub async fn session(&self, url: &str) -> Option<u64> {
        let (_, mode) = self.request(Method::GET, url, "/v1/mode", None).await;
        mode["sessions"][0]["session"].as_u64()
    }

    /// Sends a request to a sidecar. Returns the status and the body.
    pub async fn request(
        &self,
        method: Method,
        url: &str,
        path: &str,
        body: Option<Value>,
    ) -> (u16, Value) {
        send(&self.plain, method, &format!("{url}{path}"), body).await
    }

    /// Claims a lock.
    pub async fn claim(&self, url: &str, id: &str, lock: &str) -> (u16, Value) {
        let body = json!({ "lock": lock, "wait_ms": 5_000 });
        let path = format!("/v1/claims/{id}");
        self.request(Method::PUT, url, &path, Some(body)).await
    }

    /// Releases a claim.
    pub async fn release(&self, url: &str, id: &str) -> u16 {
        let path = format!("/v1/claims/{id}");
        self.request(Method::DELETE, url, &path, None).await.0
    }

    /// Kills the leader and starts it again, so that all its streams are opened again.
    pub async fn restart_leader(&mut self) {
        let probe = self
            .certificates
            .credentials_trusting("watcher", "next-ca.pem");
        let leader = self.leader_seen_with(&probe).await;
        self.stop_node(leader);
        self.start_node(leader, &self.node_flags.clone());
    }

    /// Kills the sidecar that was started last.
    pub fn end_last(&mut self) {
        end(&mut self.sidecars.pop().expect("one was started"));
    }

    fn start_process(&self, name: &str, args: &[String]) -> Child {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.certificates.path(&format!("{name}.log")))
            .expect("a log");
        let mut command = Command::new(env!("CARGO_BIN_EXE_sidelock"));
        if let Some(library) = &self.network_library {
            command.env("LD_PRELOAD", library);
            command.env("FAULT_CONTROL", self.certificates.path(name));
        }
        command
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("the binary that cargo built can be started")
    }
}

/// The process may have ended by itself.
fn end(child: &mut Child) {
    child.kill().ok();
    child.wait().ok();
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes
            .values_mut()
            .chain(&mut self.sidecars)
            .for_each(end);
        let files = fs::read_dir(&self.certificates.dir).expect("the folder exists");
        let files = files.filter_map(|file| Some(file.ok()?.path()));
        for log in files.filter(|path| path.extension().is_some_and(|it| it == "log")) {
            panics::none_in(&log);
            if std::thread::panicking() {
                let text = fs::read_to_string(&log).unwrap_or_default();
                let lines: Vec<&str> = text.lines().rev().take(8).collect();
                eprintln!("-- {}\n{}", log.display(), lines.join("\n"));
            }
        }
    }
}

/// An HTTP client for sidecars.
pub fn plain() -> reqwest::Client {
    let builder = sidelock_tls::http_client::plaintext().timeout(WAIT_MAX);
    builder.build().expect("a client")
}

/// Sends a request to a sidecar. Returns the status and the body.
pub async fn send(
    client: &reqwest::Client,
    method: Method,
    url: &str,
    body: Option<Value>,
) -> (u16, Value) {
    let request = client.request(method, url);
    let request = match body {
        Some(body) => request.json(&body),
        None => request,
    };
    let answer = request.send().await.expect("an answer");
    let status = answer.status().as_u16();
    (status, answer.json().await.unwrap_or_default())
}

/// Sends a request to a node over TLS. Returns the status and the text, or `None` without a response.
pub async fn send_to_node(
    credentials: &Credentials,
    method: Method,
    url: &str,
    body: Option<Value>,
) -> Option<(u16, String)> {
    let builder = http_client::with_credentials(credentials).expect("valid credentials");
    let client = builder
        .timeout(WAIT_MAX)
        .referer(false)
        .build()
        .expect("a client");
    let mut request = client
        .request(method, url)
        .header("accept", "application/json");
    if let Some(body) = body {
        request = request.json(&body);
    }
    let response = request.send().await.ok()?;
    Some((response.status().as_u16(), response.text().await.ok()?))
}

/// Repeats `look` until it returns a value.
pub async fn until<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let looking = async {
        loop {
            if let Some(seen) = look().await {
                return seen;
            }
            // Other processes offer no event to wait for.
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    };
    let seen = tokio::time::timeout(WAIT_MAX, looking).await;
    seen.unwrap_or_else(|_| panic!("{what} did not come"))
}
