//! Takes and releases locks at one sidecar, as a session claim, a durable claim or a Redis key.

use std::path::PathBuf;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::sidecar::linearizability::Mode;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::{TTL_MS, lock_name};

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The sidecar grants some of these under a delegation.
    Session,
    Durable,
    /// One exclusive lock, without a wait.
    Redis,
}

pub struct Client {
    pub kind: Kind,
    http: reqwest::Client,
    redis_address: String,
}

/// The times are those of [`now_ms`].
pub struct Granted {
    pub tokens: Vec<u64>,
    pub granted_at: u64,
    pub safe_until: u64,
}

#[derive(PartialEq, Eq)]
pub enum NotGranted {
    Refused,
    NoResponse,
}

pub fn now_ms() -> u64 {
    let since = BootClock.now().since_boot();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl Client {
    pub fn new(kind: Kind, socket: PathBuf, redis_address: String) -> Self {
        let http = sidelock_tls::http_client::plaintext()
            .unix_socket(socket)
            .timeout(TIMEOUT)
            .build()
            .expect("a plain client can be made");
        Self {
            kind,
            http,
            redis_address,
        }
    }

    pub async fn take(&self, id: &str, locks: &[(usize, Mode)]) -> Result<Granted, NotGranted> {
        match self.kind {
            Kind::Session | Kind::Durable => self.claim(id, locks).await,
            Kind::Redis => self.set_key(id, &lock_name(locks[0].0)).await,
        }
    }

    /// If the release fails, the lease ends the claim.
    pub async fn release(&self, id: &str, locks: &[(usize, Mode)]) {
        if self.kind == Kind::Redis {
            self.command(&["DELIFEQ", &lock_name(locks[0].0), id]).await;
        } else {
            self.send(Method::DELETE, id, None).await;
        }
    }

    async fn claim(&self, id: &str, locks: &[(usize, Mode)]) -> Result<Granted, NotGranted> {
        let locks: Vec<Value> = locks.iter().map(lock_body).collect();
        let durable = self.kind == Kind::Durable;
        let body =
            json!({ "locks": locks, "ttl_ms": TTL_MS, "wait_ms": 5_000, "durable": durable });
        let answer = self.send(Method::PUT, id, Some(body)).await;
        let granted_at = now_ms();
        let tokens = match answer.ok_or(NotGranted::NoResponse)? {
            (201, claim) if claim["state"] == "granted" => tokens(&claim, locks.len()),
            _ => None,
        };
        let tokens = tokens.ok_or(NotGranted::Refused)?;
        let safe_for = match self.send(Method::GET, id, None).await {
            Some((200, claim)) if claim["state"] == "granted" => claim["safe_for_ms"].as_u64(),
            _ => None,
        };
        Ok(Granted {
            tokens,
            granted_at,
            safe_until: granted_at + safe_for.unwrap_or(0),
        })
    }

    async fn set_key(&self, value: &str, key: &str) -> Result<Granted, NotGranted> {
        let (requested_at, ttl) = (now_ms(), TTL_MS.to_string());
        let reply = self.command(&["SET", key, value, "NX", "PX", &ttl]).await;
        if reply.ok_or(NotGranted::NoResponse)? != "+OK" {
            return Err(NotGranted::Refused);
        }
        let granted_at = now_ms();
        let reply = self.command(&["SIDELOCK.TOKEN", key, value]).await;
        let reply = reply.ok_or(NotGranted::NoResponse)?;
        let token = reply.strip_prefix(':').and_then(|it| it.parse().ok());
        Ok(Granted {
            tokens: vec![token.ok_or(NotGranted::Refused)?],
            granted_at,
            safe_until: granted_at.max(requested_at + TTL_MS),
        })
    }

    /// Status and body, or `None` without a response.
    async fn send(&self, method: Method, id: &str, body: Option<Value>) -> Option<(u16, Value)> {
        let mut request = self
            .http
            .request(method, format!("http://localhost/v1/claims/{id}"));
        if let Some(body) = body {
            request = request.json(&body);
        }
        let answer = request.send().await.ok()?;
        let status = answer.status().as_u16();
        Some((status, answer.json().await.unwrap_or_default()))
    }

    /// The first line of the reply to a Redis command, or `None` without a reply.
    async fn command(&self, words: &[&str]) -> Option<String> {
        let parts: Vec<String> = words
            .iter()
            .map(|word| format!("${}\r\n{word}\r\n", word.len()))
            .collect();
        let request = format!("*{}\r\n{}", parts.len(), parts.concat());
        let exchange = async {
            let mut stream = TcpStream::connect(&self.redis_address).await?;
            stream.write_all(request.as_bytes()).await?;
            BufReader::new(stream).lines().next_line().await
        };
        tokio::time::timeout(TIMEOUT, exchange).await.ok()?.ok()?
    }
}

/// A lock in the body of a claim.
fn lock_body((lock, mode): &(usize, Mode)) -> Value {
    match mode {
        Mode::Exclusive => json!({ "name": lock_name(*lock) }),
        Mode::Shared => json!({ "name": lock_name(*lock), "mode": "shared" }),
        Mode::Permit { of } => json!({ "name": lock_name(*lock), "limit": of }),
    }
}

/// The tokens of a granted claim.
fn tokens(claim: &Value, locks: usize) -> Option<Vec<u64>> {
    let each = claim["locks"].as_array()?.iter();
    let tokens: Option<Vec<u64>> = each.map(|lock| lock["token"].as_u64()).collect();
    tokens.filter(|tokens| tokens.len() == locks)
}
