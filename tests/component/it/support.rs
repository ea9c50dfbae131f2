//! A served API, and a client that sends exactly the given bytes. A client library would repair what a test wants broken.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use sidelock::api;
use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock::sidecar::service::Sidecar;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_call_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A served API. It stops when this is dropped.
pub struct Served {
    pub addr: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    task: Option<JoinHandle<()>>,
}

/// A response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Served {
    pub async fn start(sidecar: Arc<dyn Sidecar>) -> Self {
        Self::with(sidecar, api::Config::default()).await
    }

    pub async fn with(sidecar: Arc<dyn Sidecar>, config: api::Config) -> Self {
        Self::serve(sidecar, config, Vec::new(), 1_024).await
    }

    /// With a limit of open sockets.
    pub async fn with_sockets(
        sidecar: Arc<dyn Sidecar>,
        config: api::Config,
        sockets: usize,
    ) -> Self {
        Self::serve(sidecar, config, Vec::new(), sockets).await
    }

    /// With further listeners.
    pub async fn also_on(
        sidecar: Arc<dyn Sidecar>,
        config: api::Config,
        listeners: Vec<api::Listener>,
    ) -> Self {
        Self::serve(sidecar, config, listeners, 1_024).await
    }

    async fn serve(
        sidecar: Arc<dyn Sidecar>,
        config: api::Config,
        mut listeners: Vec<api::Listener>,
        sockets: usize,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let addr = listener.local_addr().expect("a bound listener");
        let (stop, stopped) = oneshot::channel();
        let memory = sidecar.memory_budget().clone();
        let (router, _) = api::router_and_probes(sidecar, config);
        listeners.push(listener.into());
        let shutdown = async {
            // An error means that the sender was dropped.
            stopped.await.ok();
        };
        let task = tokio::spawn(api::serve(listeners, sockets, memory, router, shutdown));
        Self {
            addr,
            stop: Some(stop),
            task: Some(task),
        }
    }

    /// Stops and waits until all connections are closed.
    pub async fn stop(mut self) {
        drop(self.stop.take());
        let task = self.task.take().expect("stopped only once");
        in_call_time(task).await.expect("serving does not panic");
    }

    pub async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.addr).await.expect("it listens")
    }

    /// Sends these bytes on a new connection and reads one response.
    pub async fn raw(&self, bytes: impl AsRef<[u8]>) -> Answer {
        let mut socket = self.connect().await;
        in_call_time(socket.write_all(bytes.as_ref()))
            .await
            .expect("it reads");
        read_answer(&mut socket).await.expect("it answers")
    }

    /// Sends a well-formed request with a JSON body, unless the body is empty.
    pub async fn send(&self, method: &str, path: &str, body: &str) -> Answer {
        self.send_with(method, path, "", body).await
    }

    /// Adds header lines, each of which ends with CR LF.
    pub async fn send_with(&self, method: &str, path: &str, headers: &str, body: &str) -> Answer {
        self.raw(request(method, path, headers, body)).await
    }
}

/// The bytes of a well-formed request.
pub fn request(method: &str, path: &str, headers: &str, body: &str) -> String {
    let declared = match body {
        "" => String::new(),
        body => format!(
            "content-type: application/json\r\ncontent-length: {}\r\n",
            body.len()
        ),
    };
    format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{declared}{headers}\r\n{body}")
}

/// Reads one response with a `content-length`; `None` if the connection ends first.
pub async fn read_answer(socket: &mut TcpStream) -> Option<Answer> {
    let mut bytes = Vec::new();
    let end = loop {
        if let Some(end) = bytes.windows(4).position(|part| part == b"\r\n\r\n") {
            break end + 4;
        }
        if in_call_time(socket.read_buf(&mut bytes)).await.ok()? == 0 {
            return None;
        }
    };
    let head = String::from_utf8(bytes[..end].to_vec()).expect("heads are ASCII");
    let status = head[9..12].parse().expect("a status line");
    let mut answer = Answer {
        status,
        head: head.to_lowercase(),
        body: String::new(),
    };
    let length: usize = match answer.header("content-length") {
        Some(length) => length.parse().expect("a number"),
        None => 0,
    };
    while bytes.len() < end + length {
        if in_call_time(socket.read_buf(&mut bytes)).await.ok()? == 0 {
            return None;
        }
    }
    // /docs has an image that is not UTF-8.
    answer.body = String::from_utf8_lossy(&bytes[end..end + length]).into_owned();
    Some(answer)
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body)
            .unwrap_or_else(|error| panic!("{error} in {:?} of {:?}", self.body, self.head))
    }

    /// Checks what every problem must have, and returns the problem.
    #[track_caller]
    pub fn problem(&self, status: u16, code: &str) -> Value {
        assert_eq!(self.status, status, "{}{}", self.head, self.body);
        assert_eq!(
            self.header("content-type"),
            Some("application/problem+json")
        );
        assert_eq!(self.header("sidelock-mode"), Some("normal"));
        let problem = self.json();
        assert_eq!(problem["code"], code, "{problem}");
        assert_eq!(problem["status"], status);
        assert_eq!(
            problem["type"],
            format!("https://sidelock.dev/problems/{code}")
        );
        for text in ["title", "detail", "instance"] {
            assert!(problem[text].is_string(), "{text} in {problem}");
        }
        assert!(problem["retryable"].is_boolean(), "{problem}");
        let trace_id = problem["trace_id"].as_str().expect("a trace id");
        assert_eq!(trace_id.len(), 32, "{problem}");
        match problem["retry_after_ms"].as_u64() {
            None => assert_eq!(self.header("retry-after"), None),
            Some(ms) => {
                let seconds = ms.div_ceil(1000).to_string();
                assert_eq!(self.header("retry-after"), Some(&*seconds));
            }
        }
        problem
    }
}

/// Repeats a read until it is linearizable. A read is cached if no leader can confirm it in time, for which a disk that
/// stalls for a second is enough.
pub async fn current<F: Future<Output = Answer>>(mut read: impl FnMut() -> F) -> Answer {
    let linearizable = async {
        loop {
            let answer = read().await;
            assert_eq!(answer.status, 200, "{}", answer.body);
            if answer.header("sidelock-consistency") == Some("linearizable") {
                assert_eq!(answer.header("age"), Some("0"));
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let answer = tokio::time::timeout(Duration::from_secs(30), linearizable).await;
    answer.expect("a linearizable response in 30 s")
}

/// A real cluster of one node, and a sidecar, both in this process.
pub struct Cluster {
    pub core: TestCluster,
    pub driver: Arc<FleetSidecar>,
}

impl Cluster {
    pub async fn start() -> Self {
        Self::with_quota(None).await
    }

    pub async fn with_quota(table_quota: Option<u64>) -> Self {
        let core = TestCluster::of(1).configure(move |config| config.table_quota = table_quota);
        let core = core.start_in_process().await;
        let driver = core.sidecar("test");
        Self { core, driver }
    }

    /// Serves the sidecar's API, including the operations for operators.
    pub async fn serve(&self) -> Served {
        let config = api::Config {
            operator_routes: true,
            ..api::Config::default()
        };
        Served::with(self.driver.clone(), config).await
    }

    /// The API of another sidecar.
    pub async fn serve_another(&self, identity: &str) -> Served {
        Served::start(self.core.sidecar(identity)).await
    }
}
