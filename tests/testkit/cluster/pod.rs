//! A sidecar process that tests call over its Unix socket or over TCP. It is killed when it is dropped.

use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::ports::free_port;
use super::process::Process;
use super::wait::{WAIT_MAX, in_call_time, retry};

/// A sidecar with a client.
pub struct Pod {
    /// Dropped before the directory of its log.
    process: Process,
    command: Command,
    client: reqwest::Client,
    host: String,
    dir: tempfile::TempDir,
}

/// A response of the sidecar.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub mode: String,
    /// The age of a cached read in seconds.
    pub age: Option<u64>,
    pub body: Value,
}

impl Pod {
    pub(super) fn spawn(mut command: Command, uses_tcp: bool) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let client = sidelock_tls::http_client::plaintext();
        let (client, host) = if uses_tcp {
            let address = format!("127.0.0.1:{}", free_port());
            command.args(["--http", &address]);
            (client.timeout(WAIT_MAX), address)
        } else {
            if !command.get_args().any(|word| word == "--http") {
                command.args(["--http", "127.0.0.1:0"]);
            }
            let socket = dir.path().join("socket");
            command.arg("--socket").arg(&socket);
            let client = client.unix_socket(socket).timeout(Duration::from_secs(60));
            (client, "localhost".to_owned())
        };
        let mut pod = Self {
            process: Process::new(dir.path().join("sidecar.log")),
            command,
            client: client.build().expect("a plain client can be made"),
            host,
            dir,
        };
        pod.restart();
        pod
    }

    /// Starts the process again with the same command line.
    pub fn restart(&mut self) {
        self.process.start(&mut self.command);
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("socket")
    }

    pub fn client(&self) -> reqwest::Client {
        self.client.clone()
    }

    /// A URL for [`Self::client`]. Other clients can use it only if the pod uses TCP.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.host)
    }

    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// `kill -9`, and the end of the process.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Waits for the process to end by itself.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        self.process.wait_for_exit().await
    }

    /// Sends a request, which must be answered.
    pub async fn send(&self, method: Method, path: &str, body: Option<Value>) -> Answer {
        self.try_send(method, path, body)
            .await
            .unwrap_or_else(|| panic!("{path}: no answer: {}", self.log()))
    }

    /// The same, but `None` if there is no response.
    pub async fn try_send(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Option<Answer> {
        let mut request = self.client.request(method, self.url(path));
        if let Some(body) = body {
            request = request.json(&body);
        }
        let answer = request.send().await.ok()?;
        let header = |name: &str| answer.headers().get(name)?.to_str().ok().map(str::to_owned);
        let mode = header("sidelock-mode").unwrap_or_default();
        let age = header("age").and_then(|age| age.parse().ok());
        Some(Answer {
            status: answer.status().as_u16(),
            mode,
            age,
            body: answer.json().await.unwrap_or_default(),
        })
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.send(Method::GET, path, None).await
    }

    pub(super) async fn try_get(&self, path: &str) -> Option<Value> {
        let answer = self.try_send(Method::GET, path, None).await?;
        Some(answer.body)
    }

    pub async fn put(&self, id: &str, body: Value) -> Answer {
        self.send(Method::PUT, &format!("/v1/claims/{id}"), Some(body))
            .await
    }

    /// As [`Self::send`], but returns only the status and the body.
    pub async fn request(&self, method: Method, path: &str, body: Option<Value>) -> (u16, Value) {
        let answer = self.send(method, path, body).await;
        (answer.status, answer.body)
    }

    /// Claims a lock, which may be refused. Returns the status and the body.
    pub async fn claim(&self, id: &str, lock: &str) -> (u16, Value) {
        let body = json!({ "lock": lock, "wait_ms": 5_000 });
        let answer = self.put(id, body).await;
        (answer.status, answer.body)
    }

    /// Claims a lock, which must be granted, and returns the response. The lease outlasts a test on a busy machine.
    pub async fn take(&self, id: &str, lock: &str) -> Value {
        let body = json!({ "lock": lock, "ttl_ms": 1_200_000, "wait_ms": 10_000 });
        let answer = self.put(id, body).await;
        assert_eq!(answer.status, 201, "{answer:?} {}", self.log());
        answer.body
    }

    /// Releases a claim, which must be granted.
    pub async fn release(&self, id: &str) {
        let path = format!("/v1/claims/{id}");
        let answer = self.send(Method::DELETE, &path, None).await;
        assert_eq!(answer.status, 204, "{answer:?}");
    }

    /// The session id, if the sidecar has one.
    pub async fn session(&self) -> Option<u64> {
        self.get("/v1/mode").await.body["sessions"][0]["session"].as_u64()
    }

    pub(super) async fn until_session(&self) {
        self.until("a session", async || {
            let mode = self.try_get("/v1/mode").await?;
            mode["sessions"][0]["safe_for_ms"]
                .as_u64()
                .filter(|left| *left > 0)
        })
        .await;
    }

    /// Opens an event stream.
    pub async fn events(&self, path: &str) -> Events {
        let request = self.client.get(self.url(path));
        let request = request.timeout(Duration::from_secs(600));
        let answer = request.send().await.expect("the sidecar answers");
        assert_eq!(answer.status().as_u16(), 200, "{path}");
        Events {
            answer,
            text: String::new(),
        }
    }

    /// Calls `poll` until it returns something.
    pub async fn until<T>(&self, what: &str, poll: impl AsyncFn() -> Option<T>) -> T {
        retry(what, poll).await
    }

    /// Waits until a log line has these words.
    pub async fn until_logged(&self, words: &str) {
        self.until(words, async || self.read_log().find(words))
            .await;
    }

    pub fn read_log(&self) -> String {
        self.process.read_log()
    }

    /// The last log lines, for error messages.
    pub fn log(&self) -> String {
        self.process.log_tail()
    }
}

/// Server-Sent Events, one at a time.
pub struct Events {
    answer: reqwest::Response,
    text: String,
}

impl Events {
    /// The name and the data of the next event, or `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<(String, Value)> {
        in_call_time(async {
            loop {
                while let Some((one, rest)) = self.text.split_once("\n\n") {
                    let (one, rest) = (one.to_owned(), rest.to_owned());
                    self.text = rest;
                    if let Some(event) = parse(&one) {
                        return Some(event);
                    }
                }
                let bytes = self.answer.chunk().await.ok()??;
                let text = std::str::from_utf8(&bytes).expect("events are text");
                self.text.push_str(text);
            }
        })
        .await
    }

    /// The data of the next event with this name. Other events are skipped.
    pub async fn until(&mut self, name: &str) -> Value {
        let found = async {
            loop {
                match self.next().await {
                    Some((event, data)) if event == name => return data,
                    Some(_) => {}
                    None => panic!("the stream ended before {name}"),
                }
            }
        };
        let found = tokio::time::timeout(WAIT_MAX, found).await;
        found.unwrap_or_else(|_| panic!("{name} did not come"))
    }
}

/// The name and the data of an event, or `None` for a comment.
fn parse(text: &str) -> Option<(String, Value)> {
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    let data = field("data: ")?;
    let data = serde_json::from_str(data).expect("the data is JSON");
    Some((field("event: ")?.to_owned(), data))
}
