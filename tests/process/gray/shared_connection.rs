//! Holders that share one Redis connection, as those of an app with ioredis do: each writes its commands without waiting for
//! the replies to the others.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::client::{LEASE_MS, encode, now_ms, redis_safe_ms};

pub const HOLDERS: usize = 1_000;
const RENEW_EVERY_MS: u64 = LEASE_MS / 3;
const RETRY_AFTER_MS: u64 = 300;
/// Holders wake at multiples of this time, some 30 at once. A wake-up and a commit for each would leave too little CPU for the
/// other runs.
const TICK_MS: u64 = 100;
const RENEW: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) else return 0 end";

/// A command, and where its reply goes.
type Call = (String, oneshot::Sender<String>);

/// Clones share the connection. It is never opened again: no fault touches it, so the sidecar must not close it.
#[derive(Clone)]
pub struct SharedConnection(mpsc::Sender<Call>);

pub struct Holder {
    connection: SharedConnection,
    pub lock: String,
    value: String,
    /// When the last command that succeeded was sent. The lease counts from then.
    confirmed_at: u64,
}

impl SharedConnection {
    /// Connects as soon as the sidecar listens.
    pub fn open(address: SocketAddr) -> Self {
        // Each holder has at most one command in flight, so no queue is ever full.
        let (sender, calls) = mpsc::channel(HOLDERS);
        tokio::spawn(async move {
            loop {
                match TcpStream::connect(address).await {
                    Ok(stream) => return exchange(stream, calls).await,
                    Err(_) => sleep_until(now_ms() + RETRY_AFTER_MS).await,
                }
            }
        });
        Self(sender)
    }

    /// The reply, which must have one line. `None` if the connection is closed.
    async fn call(&self, words: &[&str]) -> Option<String> {
        let (sender, reply) = oneshot::channel();
        self.0.send((encode(words), sender)).await.ok()?;
        reply.await.ok()
    }
}

/// Ends when the connection does.
async fn exchange(mut stream: TcpStream, mut calls: mpsc::Receiver<Call>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let (reader, mut writer) = stream.split();
    let (sent, mut unanswered) = mpsc::channel(HOLDERS);
    let write = async {
        let mut batch = Vec::new();
        while calls.recv_many(&mut batch, HOLDERS).await > 0 {
            let mut commands = String::new();
            for (command, reply) in batch.drain(..) {
                commands += &command;
                sent.send(reply).await.ok()?;
            }
            writer.write_all(commands.as_bytes()).await.ok()?;
        }
        Some(())
    };
    let read = async {
        let mut lines = BufReader::new(reader).lines();
        while let Some(line) = lines.next_line().await.ok()? {
            // A holder that has lost its lock does not wait any more.
            unanswered.recv().await?.send(line).ok();
        }
        Some(())
    };
    tokio::select! {
        end = write => end,
        end = read => end,
    }
}

impl Holder {
    /// Waits for the turn of this number, so that the renewals are spread evenly, and tries until the lock is granted.
    pub async fn take(
        connection: SharedConnection,
        number: usize,
        refused: impl Fn(String),
    ) -> Self {
        let (lock, value) = (format!("shared/{number}"), format!("holder-{number}"));
        sleep_until(now_ms() + RENEW_EVERY_MS * number as u64 / HOLDERS as u64).await;
        let lease = LEASE_MS.to_string();
        loop {
            let sent_at = now_ms();
            let reply = connection
                .call(&["SET", &lock, &value, "NX", "PX", &lease])
                .await;
            match reply.as_deref() {
                Some("+OK") => {
                    return Self {
                        connection,
                        lock,
                        value,
                        confirmed_at: sent_at,
                    };
                }
                other => refused(format!("shared connection: {}", other.unwrap_or("closed"))),
            }
            sleep_until(now_ms() + RETRY_AFTER_MS).await;
        }
    }

    /// Renews until the lock is lost, and returns why it was.
    pub async fn keep(&mut self) -> String {
        let lease = LEASE_MS.to_string();
        let words = ["EVAL", RENEW, "1", &self.lock, &self.value, &lease];
        let mut due_at = self.confirmed_at + RENEW_EVERY_MS;
        let mut last_refusal = "none".to_owned();
        loop {
            sleep_until(due_at).await;
            let (sent_at, safe_until) = (now_ms(), self.confirmed_at + redis_safe_ms(LEASE_MS));
            let left = Duration::from_millis(safe_until.saturating_sub(sent_at));
            match timeout(left, self.connection.call(&words)).await {
                Ok(None) => return "the sidecar closed the connection".to_owned(),
                Ok(Some(reply)) if reply == ":0" => return "the key is gone".to_owned(),
                Ok(Some(reply)) if reply == ":1" => {
                    self.confirmed_at = sent_at;
                    due_at = sent_at + RENEW_EVERY_MS;
                }
                Ok(Some(reply)) => {
                    last_refusal = reply;
                    due_at = now_ms() + RETRY_AFTER_MS;
                }
                Err(_) => {
                    let waited = now_ms() - sent_at;
                    return format!(
                        "the safe deadline passed {waited} ms into a renewal; last refusal: {last_refusal}"
                    );
                }
            }
        }
    }
}

/// Sleeps until the last tick before a time of [`now_ms`].
async fn sleep_until(time: u64) {
    let tick = time - time % TICK_MS;
    sleep(Duration::from_millis(tick.saturating_sub(now_ms()))).await;
}
