//! The interface that the clients of all systems have.

use std::time::Duration;

use async_trait::async_trait;
use clap::ValueEnum;
use rand::RngExt;

/// How long a client waits for a lock if the request has no limit.
pub const WAIT: Duration = Duration::from_secs(10);
/// Longer than every run, so that no lease has to be renewed.
pub const LEASE: Duration = Duration::from_secs(3600);

/// The way to call a system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// The HTTP API of a sidecar, over TCP or a Unix socket.
    Sidelock,
    /// The same with releases that do not wait for the cluster.
    SidelockAsync,
    /// The same with durable claims.
    SidelockDurable,
    /// etcd's JSON gateway, with a lease for each worker.
    EtcdGateway,
    /// etcd's gRPC lock, with a lease for each worker.
    EtcdGrpc,
    /// The same without a lease: the server grants one for each acquire.
    EtcdGrpcLeaseless,
    /// `SET NX PX`, and a script that compares and deletes.
    Redis,
    /// The same, but all workers share one connection, as with ioredis or Lettuce.
    RedisShared,
    /// As `Redis`, but a waiter retries after up to 20 ms instead of 10.
    RedisSlowRetry,
    /// An advisory lock of a session.
    Postgres,
    /// The lock recipe with ephemeral sequential nodes.
    Zookeeper,
    /// A session, and KV acquire and release.
    Consul,
    /// The lock API of a daprd.
    Dapr,
    /// Two requests of the same sizes as a pair.
    Echo,
}

/// A request for a lock.
#[derive(Debug, Clone, Copy)]
pub struct AcquireRequest<'a> {
    pub lock: &'a str,
    pub shape: Shape,
    /// The clients of Postgres and of etcd's gateway ignore the limit.
    pub limit: Option<WaitLimit>,
}

/// When and how a waiter gives up. It holds nothing afterwards.
#[derive(Debug, Clone, Copy)]
pub struct WaitLimit {
    pub after: Duration,
    pub by: GiveUp,
}

/// Only Sidelock is measured with ways other than `Timeout`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum GiveUp {
    /// The request states its limit.
    Timeout,
    /// The client deletes its claim over a second connection.
    Delete,
    /// The client closes its connection.
    HangUp,
}

/// The kind of claim. Only Sidelock is measured with kinds other than `Exclusive`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    Exclusive,
    Shared,
    /// One permit of a semaphore with this limit.
    Permit(u32),
    /// Several locks at once.
    Several(u32),
}

/// What the release of a held lock needs: a claim id, a key or a value.
#[derive(Debug, Clone)]
pub struct HeldLock(pub String);

/// Why a lock was not granted.
#[derive(Debug)]
pub enum Failure {
    /// The system refused, with this code or text.
    Refused(String),
    /// The system did not answer, or not as expected.
    Broken(anyhow::Error),
}

impl Failure {
    pub fn timeout() -> Self {
        Self::Refused("wait-timeout".to_owned())
    }
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Broken(error.into())
    }
}

/// A client that takes one lock at a time. Except with [`Protocol::RedisShared`], it has a connection of its own.
#[async_trait]
pub trait Client: Send {
    /// Takes a lock and waits for it if necessary.
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure>;

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure>;

    /// Whether a sidecar has made the last grant by itself. Known only for requests that state their wait.
    fn was_granted_locally(&self) -> bool {
        false
    }
}

/// A unique name.
pub(crate) fn unique() -> String {
    format!("{:016x}", rand::rng().random::<u64>())
}
