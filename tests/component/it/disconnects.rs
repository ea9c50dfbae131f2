//! Clients that disappear without releasing, in every way in which a connection can end. A lock whose grant was not sent,
//! or whose app has closed its stream, must be free long before the `ttl_ms` of a minute is over. All others stay held.

use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;
use sidelock::api;
use sidelock::config::limits::LIVE_PAGES_MAX;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::cluster::wait::in_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener, UnixStream};

use crate::claims::{until_queued, until_state};
use crate::support::{Cluster, Served, request};

const EVENTS: &str = "accept: text/event-stream\r\n";
/// Longer than anything here may take.
const MINUTE: u64 = 60_000;

/// How the client's connection ends.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Disconnect {
    Close,
    /// Over TCP, with a reset instead of a FIN.
    Reset,
    /// `Close`, after a line end that followed the body.
    AfterLineEnd,
    /// `Close`, after the next request was sent.
    AfterNextRequest,
    /// `Close`, after more requests than the server reads at once.
    AfterManyRequests,
    /// The client closes only its sending side.
    HalfClose,
    /// `kill -9`.
    Killed,
}

const DISCONNECTS: [Disconnect; 7] = [
    Disconnect::Close,
    Disconnect::Reset,
    Disconnect::AfterLineEnd,
    Disconnect::AfterNextRequest,
    Disconnect::AfterManyRequests,
    Disconnect::HalfClose,
    Disconnect::Killed,
];

/// The connection of a client.
enum Client {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Client {
    async fn send(&mut self, bytes: &str) {
        let sent = match self {
            Self::Tcp(socket) => socket.write_all(bytes.as_bytes()).await,
            Self::Unix(socket) => socket.write_all(bytes.as_bytes()).await,
        };
        sent.expect("it reads");
    }

    async fn read(&mut self) -> String {
        let mut bytes = [0; 4096];
        let read = async {
            match self {
                Self::Tcp(socket) => socket.read(&mut bytes).await,
                Self::Unix(socket) => socket.read(&mut bytes).await,
            }
        };
        let read = tokio::time::timeout(Duration::from_secs(20), read).await;
        let count = read.expect("something in time").expect("no error");
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }

    /// Waits for the response, and leaves it in the socket.
    async fn until_readable(&self) {
        let readable = match self {
            Self::Tcp(socket) => in_time(socket.readable()).await,
            Self::Unix(socket) => in_time(socket.readable()).await,
        };
        readable.expect("no error");
    }

    /// Reads until this text has arrived.
    async fn read_until(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.contains(end) {
            let more = self.read().await;
            assert!(!more.is_empty(), "ended before {end:?}: {text}");
            text.push_str(&more);
        }
        text
    }

    /// Returns the client if its socket must stay open.
    async fn disconnect(mut self, disconnect: Disconnect) -> Option<Self> {
        let next = request("GET", "/v1/mode", "", "");
        match disconnect {
            Disconnect::Close => {}
            Disconnect::Reset => {
                if let Self::Tcp(socket) = &self {
                    socket.set_zero_linger().expect("a reset at the close");
                }
            }
            Disconnect::AfterLineEnd => self.send("\r\n").await,
            Disconnect::AfterNextRequest => self.send(&next).await,
            Disconnect::AfterManyRequests => self.send(&next.repeat(300)).await,
            Disconnect::HalfClose => {
                match &mut self {
                    Self::Tcp(socket) => socket.shutdown().await,
                    Self::Unix(socket) => socket.shutdown().await,
                }
                .expect("half-closed");
                return Some(self);
            }
            Disconnect::Killed => {
                let socket: OwnedFd = match self {
                    Self::Tcp(socket) => socket.into_std().expect("a socket").into(),
                    Self::Unix(socket) => socket.into_std().expect("a socket").into(),
                };
                // From now on, only this process has the socket.
                let mut owner = Command::new("sleep")
                    .arg("600")
                    .stdin(Stdio::from(socket))
                    .spawn()
                    .expect("sleep can be started");
                owner.kill().expect("the process is ours");
                owner.wait().expect("the process is ours");
            }
        }
        None
    }
}

/// A sidecar that listens on a TCP port and on a Unix socket.
struct Listeners {
    tcp: Served,
    dir: tempfile::TempDir,
    _cluster: Cluster,
}

impl Listeners {
    async fn open() -> Self {
        let cluster = Cluster::start().await;
        let dir = tempfile::tempdir().expect("a directory");
        let listener = UnixListener::bind(dir.path().join("socket")).expect("a free path");
        let config = api::Config::default();
        let tcp = Served::also_on(cluster.driver.clone(), config, vec![listener.into()]).await;
        Self {
            tcp,
            dir,
            _cluster: cluster,
        }
    }

    async fn connect(&self, unix: bool) -> Client {
        match unix {
            false => Client::Tcp(self.tcp.connect().await),
            true => {
                let path = self.dir.path().join("socket");
                Client::Unix(UnixStream::connect(path).await.expect("it listens"))
            }
        }
    }

    async fn put(&self, id: &str, lock: &str) {
        let body = json!({"lock": lock, "ttl_ms": MINUTE}).to_string();
        let path = format!("/v1/claims/{id}");
        let answer = self.tcp.send("PUT", &path, &body).await;
        assert_eq!(answer.status, 201, "{}", answer.body);
    }

    /// The lock must be free for the next claim long before any `ttl_ms` is over.
    async fn assert_free(&self, lock: &str, case: &str) {
        let body = json!({"lock": lock, "wait_ms": 20_000}).to_string();
        let answer = self.tcp.send("POST", "/v1/claims", &body).await;
        assert_eq!(answer.status, 201, "{case}: {}", answer.body);
    }
}

fn cases() -> Vec<(bool, Disconnect, String)> {
    let each = |unix| DISCONNECTS.map(|disconnect| (unix, disconnect));
    let all = [false, true].into_iter().flat_map(each);
    all.map(|(unix, disconnect)| {
        let kind = if unix { "unix" } else { "tcp" };
        (unix, disconnect, format!("{kind}-{disconnect:?}"))
    })
    .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_leaves_the_queue_when_its_client_disconnects() {
    let listeners = Listeners::open().await;
    for (unix, disconnect, lock) in cases() {
        listeners.put(&format!("held-{lock}"), &lock).await;
        let mut waiter = listeners.connect(unix).await;
        let body = json!({"lock": lock, "ttl_ms": MINUTE, "wait_ms": MINUTE}).to_string();
        let path = format!("/v1/claims/waits-{lock}");
        waiter.send(&request("PUT", &path, "", &body)).await;
        until_queued(&listeners.tcp, &lock, 1).await;
        let stays = waiter.disconnect(disconnect).await;
        until_queued(&listeners.tcp, &lock, 0).await;
        drop(stays);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_claim_ends_when_its_client_disconnects() {
    let listeners = Listeners::open().await;
    for (unix, disconnect, lock) in cases() {
        let mut holder = listeners.connect(unix).await;
        let body = json!({"lock": lock, "ttl_ms": MINUTE}).to_string();
        holder
            .send(&request("POST", "/v1/claims", EVENTS, &body))
            .await;
        let events = holder.read_until("event: granted").await;
        let id = events.lines().find_map(|line| {
            line.to_lowercase()
                .strip_prefix("sidelock-claim-id: ")
                .map(str::to_owned)
        });
        let id = id.expect("the head names the claim");
        let stays = holder.disconnect(disconnect).await;
        let claim = until_state(&listeners.tcp, &id, "expired").await;
        assert_eq!(claim["reason"], "stream-closed", "{lock}");
        listeners.assert_free(&lock, &lock).await;
        drop(stays);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_claim_ends_when_its_client_dies_with_unread_events() {
    let listeners = Listeners::open().await;
    for (unix, lock) in [(false, "tcp"), (true, "unix")] {
        let mut holder = listeners.connect(unix).await;
        let body = json!({"lock": lock, "ttl_ms": MINUTE}).to_string();
        holder
            .send(&request("POST", "/v1/claims", EVENTS, &body))
            .await;
        // The client never reads the event.
        until_held(&listeners.tcp, lock).await;
        holder.disconnect(Disconnect::Killed).await;
        listeners.assert_free(lock, lock).await;
    }
}

pub async fn until_held(served: &Served, lock: &str) {
    let path = format!("/v1/locks/{lock}");
    let mut view = served.send("GET", &path, "").await.json();
    while view["state"] != "held" {
        let path = format!(
            "/v1/locks/{lock}?wait_revision={}&wait_ms=20000",
            view["revision"]
        );
        let next = served.send("GET", &path, "").await.json();
        assert_ne!(next["revision"], view["revision"], "no change in 20 s");
        view = next;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_an_unbound_stream_ends_no_claim() {
    let listeners = Listeners::open().await;
    listeners.put("c", "a").await;
    for (unix, disconnect, _) in cases() {
        for path in ["/v1/claims/c/events", "/v1/locks/a/events"] {
            let mut observer = listeners.connect(unix).await;
            observer.send(&request("GET", path, "", "")).await;
            observer.read_until("event: ").await;
            observer.disconnect(disconnect).await;
        }
    }
    let claim = listeners.tcp.send("GET", "/v1/claims/c", "").await.json();
    assert_eq!(claim["state"], "granted", "{claim}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_overview_makes_room_for_another() {
    let listeners = Listeners::open().await;
    let live = request("GET", "/ui/live", "", "");
    // Each disconnect at least once, and as many clients as there may be.
    let cases: Vec<_> = cases().into_iter().cycle().take(LIVE_PAGES_MAX).collect();
    let mut observers = Vec::new();
    for (unix, ..) in &cases {
        let mut observer = listeners.connect(*unix).await;
        observer.send(&live).await;
        observer.read_until("event: ").await;
        observers.push(observer);
    }
    let refused = listeners.tcp.send("GET", "/ui/live", "").await;
    refused.problem(429, "overloaded");
    let mut stay = Vec::new();
    for (observer, (_, disconnect, _)) in observers.into_iter().zip(&cases) {
        stay.push(observer.disconnect(*disconnect).await);
    }
    for _ in 0..LIVE_PAGES_MAX {
        let found = async {
            loop {
                let mut observer = listeners.connect(false).await;
                observer.send(&live).await;
                if observer.read_until("\r\n").await.contains(" 200 ") {
                    return observer;
                }
                tokio::time::sleep(Duration::from_millis(20)).await; // no event reports free room
            }
        };
        let found = tokio::time::timeout(Duration::from_secs(20), found).await;
        stay.push(Some(found.expect("room after a client has disconnected")));
    }
}

/// With one thread, the server sees the disconnect before the release that follows it.
#[tokio::test]
async fn a_grant_to_a_disconnected_client_is_released() {
    let listeners = Listeners::open().await;
    for (unix, disconnect, lock) in cases() {
        // The lock becomes free when the waiting client disconnects, and a moment later.
        for (pause, moment) in [(0, "at-once"), (30, "later")] {
            let lock = format!("{lock}-{moment}");
            listeners.put(&format!("held-{lock}"), &lock).await;
            let mut waiter = listeners.connect(unix).await;
            let body = json!({"lock": lock, "ttl_ms": MINUTE, "wait_ms": MINUTE}).to_string();
            let path = format!("/v1/claims/waits-{lock}");
            waiter.send(&request("PUT", &path, "", &body)).await;
            until_queued(&listeners.tcp, &lock, 1).await;
            let stays = waiter.disconnect(disconnect).await;
            tokio::time::sleep(Duration::from_millis(pause)).await;
            listeners
                .tcp
                .send("DELETE", &format!("/v1/claims/held-{lock}"), "")
                .await;
            if disconnect == Disconnect::HalfClose {
                // The client can still read a grant that came in time.
                continue;
            }
            listeners.assert_free(&lock, &lock).await;
            drop(stays);
        }
    }
}

/// With one thread, the server finds the request and the end of the connection at the same time.
#[tokio::test]
async fn a_client_that_closes_behind_its_request_gets_a_grant_only_if_it_can_still_read() {
    let listeners = Listeners::open().await;
    for (unix, lock) in [(false, "tcp"), (true, "unix")] {
        let mut app = listeners.connect(unix).await;
        let body = json!({"lock": lock, "ttl_ms": MINUTE}).to_string();
        app.send(&request("POST", "/v1/claims", "", &body)).await;
        app.disconnect(Disconnect::Close).await;
        listeners
            .put(&format!("later-{lock}"), &format!("later-{lock}"))
            .await;
        listeners.assert_free(lock, lock).await;

        let mut app = listeners.connect(unix).await;
        let held = format!("/v1/claims/later-{lock}");
        app.send(&request("GET", &held, "", "")).await;
        let mut app = app.disconnect(Disconnect::HalfClose).await.expect("open");
        let response = app.read_until("granted").await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_that_was_sent_stays_however_the_connection_ends() {
    let listeners = Listeners::open().await;
    let mut locks = Vec::new();
    for (unix, disconnect, case) in cases() {
        for (is_durable, is_read) in [(false, false), (false, true), (true, false), (true, true)] {
            let lock = format!("{case}-{is_durable}-{is_read}");
            let mut app = listeners.connect(unix).await;
            let body = json!({"lock": lock, "ttl_ms": MINUTE, "durable": is_durable}).to_string();
            app.send(&request("PUT", &format!("/v1/claims/{lock}"), "", &body))
                .await;
            match is_read {
                true => drop(app.read_until("\"revision\"").await),
                false => app.until_readable().await,
            }
            app.disconnect(disconnect).await;
            locks.push(lock);
        }
    }
    for lock in locks {
        let body = json!({"lock": lock}).to_string();
        let second = listeners.tcp.send("POST", "/v1/claims", &body).await;
        assert_eq!(second.status, 409, "{lock}: {}", second.body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_a_proxy_closes_leaves_its_claim_to_the_lease() {
    const TTL_MS: u64 = 500;
    let listeners = Listeners::open().await;
    for header in ["Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Proto"] {
        let mut proxy = listeners.connect(false).await;
        let body = json!({"lock": header, "ttl_ms": TTL_MS}).to_string();
        let headers = format!("{EVENTS}{header}: any\r\n");
        proxy
            .send(&request("POST", "/v1/claims", &headers, &body))
            .await;
        proxy.read_until("event: granted").await;
        let closed = BootClock.now();
        proxy.disconnect(Disconnect::Close).await;
        listeners.assert_free(header, header).await;
        assert!(
            BootClock.now().since(closed) >= Duration::from_millis(TTL_MS),
            "{header}"
        );
    }
}
