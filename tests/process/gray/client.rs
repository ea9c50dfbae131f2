//! Takes, renews and releases exclusive locks of each kind at one sidecar.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::Fallible;

/// The default lease.
pub const LEASE_MS: u64 = 10_000;
const TIMEOUT: Duration = Duration::from_millis(LEASE_MS);
/// After a slower response, the client asks for the deadline again, because it must count from when it sent the request.
const SLOW_RESPONSE_MS: u64 = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Session,
    /// A session claim on a lock that is used often enough for the sidecar to grant it.
    Delegated,
    Durable,
    Redis,
}

pub const KINDS: [Kind; 4] = [Kind::Session, Kind::Delegated, Kind::Durable, Kind::Redis];

#[derive(Clone)]
pub struct Client {
    pub sidecar: String,
    http: reqwest::Client,
    pub redis: SocketAddr,
}

/// A granted claim. The times are those of [`now_ms`].
pub struct Claim {
    pub kind: Kind,
    pub lock: String,
    id: String,
    /// A Redis client must ask for it with [`Client::token`].
    token: Option<u64>,
    pub is_local: bool,
    pub requested_at: u64,
    pub granted_at: u64,
    pub safe_until: u64,
}

pub enum Refusal {
    /// The claim has ended.
    Ended(String),
    Other(String),
}

pub fn now_ms() -> u64 {
    BootClock.now().as_millis()
}

pub fn unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Client {
    pub fn new(sidecar: &str, socket: PathBuf, redis: SocketAddr) -> Fallible<Self> {
        let http = sidelock::tls::http_client::plaintext().unix_socket(socket);
        Ok(Self {
            sidecar: sidecar.to_owned(),
            http: http.timeout(TIMEOUT).build()?,
            redis,
        })
    }

    /// Does not wait for a lock that is held. The error is the sidecar's code.
    pub async fn take(&self, kind: Kind, lock: &str, ttl_ms: u64) -> Result<Claim, String> {
        let (id, requested_at) = (format!("claim-{}", unique()), now_ms());
        let mut body = Value::Null;
        if kind == Kind::Redis {
            let words = ["SET", lock, &id, "NX", "PX", &ttl_ms.to_string()];
            match self.command(&words).await? {
                reply if reply == "+OK" => body["safe_for_ms"] = redis_safe_ms(ttl_ms).into(),
                reply => return Err(reply),
            }
        } else {
            let claim = json!({"lock": lock, "ttl_ms": ttl_ms, "durable": kind == Kind::Durable});
            let path = format!("/v1/claims/{id}");
            body = match self.send(Method::PUT, &path, Some(claim)).await? {
                (201, body) => body,
                (status, problem) => return Err(format!("{status} {}", problem["code"])),
            };
        }
        Ok(Claim {
            kind,
            lock: lock.to_owned(),
            id,
            token: body["token"].as_u64(),
            is_local: body["local"] == true,
            requested_at,
            granted_at: now_ms(),
            safe_until: requested_at + body["safe_for_ms"].as_u64().unwrap_or(0),
        })
    }

    pub async fn token(&self, claim: &Claim) -> Option<u64> {
        if claim.kind != Kind::Redis {
            return claim.token;
        }
        let words = ["SIDELOCK.TOKEN", &claim.lock, &claim.id];
        let reply = self.command(&words).await.ok()?;
        reply.strip_prefix(':')?.parse().ok()
    }

    /// Renews a lease of [`LEASE_MS`], and returns the new safe deadline.
    pub async fn renew(&self, claim: &Claim) -> Result<u64, Refusal> {
        let (Claim { lock, id, .. }, sent_at) = (claim, now_ms());
        if claim.kind == Kind::Redis {
            let words = ["SET", lock, id, "IFEQ", id, "PX", &LEASE_MS.to_string()];
            return match self.command(&words).await.map_err(Refusal::Other)? {
                reply if reply == "+OK" => Ok(sent_at + redis_safe_ms(LEASE_MS)),
                reply if reply == "$-1" => Err(Refusal::Ended("the key is gone".to_owned())),
                reply => Err(Refusal::Other(reply)),
            };
        }
        let path = format!("/v1/claims/{id}");
        let deadline = self
            .deadline(Method::POST, &format!("{path}/renew"))
            .await?;
        if now_ms() - sent_at < SLOW_RESPONSE_MS {
            return Ok(deadline);
        }
        let again = Duration::from_millis(SLOW_RESPONSE_MS);
        match tokio::time::timeout(again, self.deadline(Method::GET, &path)).await {
            Ok(Ok(later)) => Ok(deadline.max(later)),
            _ => Ok(deadline),
        }
    }

    async fn deadline(&self, method: Method, path: &str) -> Result<u64, Refusal> {
        let sent_at = now_ms();
        let response = self.send(method, path, None).await;
        match response.map_err(Refusal::Other)? {
            (200, claim) => Ok(sent_at + claim["safe_for_ms"].as_u64().unwrap_or(0)),
            (404 | 410, problem) => Err(Refusal::Ended(problem["detail"].to_string())),
            (_, problem) => Err(Refusal::Other(problem["detail"].to_string())),
        }
    }

    /// If the release fails, the lease ends the claim.
    pub async fn release(&self, claim: &Claim) {
        if claim.kind == Kind::Redis {
            let words = ["DELIFEQ", &claim.lock, &claim.id];
            self.command(&words).await.ok();
        } else {
            let path = format!("/v1/claims/{}", claim.id);
            self.send(Method::DELETE, &path, None).await.ok();
        }
    }

    pub async fn get(&self, path: &str) -> Option<Value> {
        let (status, body) = self.send(Method::GET, path, None).await.ok()?;
        (status == 200).then_some(body)
    }

    /// The sidecar's wall clock, in seconds since 1970.
    pub async fn time(&self) -> Option<i64> {
        self.command(&["TIME"]).await.ok()?.parse().ok()
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(u16, Value), String> {
        let mut request = self.http.request(method, format!("http://localhost{path}"));
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request.send().await.map_err(|_| "no response")?;
        let status = response.status().as_u16();
        Ok((status, response.json().await.unwrap_or_default()))
    }

    /// The first line of the reply to a Redis command. For an array of strings, the first string.
    async fn command(&self, words: &[&str]) -> Result<String, String> {
        let request = encode(words);
        let exchange = async {
            let mut stream = TcpStream::connect(self.redis).await.ok()?;
            stream.write_all(request.as_bytes()).await.ok()?;
            let mut lines = BufReader::new(stream).lines();
            let first = lines.next_line().await.ok()??;
            if !first.starts_with('*') {
                return Some(first);
            }
            lines.next_line().await.ok()?;
            lines.next_line().await.ok()?
        };
        let reply = tokio::time::timeout(TIMEOUT, exchange).await;
        reply.ok().flatten().ok_or("no response".to_owned())
    }
}

/// A command in the Redis protocol.
pub fn encode(words: &[&str]) -> String {
    let parts = words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len()));
    format!("*{}\r\n{}", words.len(), parts.collect::<String>())
}

/// Clocks may differ by 1 % in rate.
pub fn redis_safe_ms(ttl_ms: u64) -> u64 {
    ttl_ms * 99 / 100
}
