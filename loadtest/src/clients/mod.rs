//! The clients of the compared systems. Each of them retries and waits as the official client of its system does.

mod consul;
mod dapr;
mod echo;
mod etcd_gateway;
mod etcd_grpc;
pub mod http;
mod redis;
pub mod session;
mod sidelock;
mod zookeeper;

use async_trait::async_trait;
use clap::ValueEnum;
use rand::Rng;
use std::time::Duration;

pub use self::sidelock::body;

/// How long a client waits for a lock.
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

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Broken(error.into())
    }
}

/// A client that takes one lock at a time over its own connection.
#[async_trait]
pub trait Client: Send {
    /// Takes a lock and waits for it if necessary.
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure>;

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure>;
}

pub async fn connect(protocol: Protocol, url: &str) -> anyhow::Result<Box<dyn Client>> {
    Ok(match protocol {
        Protocol::Sidelock | Protocol::SidelockAsync | Protocol::SidelockDurable => {
            Box::new(sidelock::Sidelock::connect(url, protocol).await?)
        }
        Protocol::EtcdGateway => Box::new(etcd_gateway::EtcdGateway::connect(url).await?),
        Protocol::EtcdGrpc => Box::new(etcd_grpc::EtcdGrpc::connect(url, true).await?),
        Protocol::EtcdGrpcLeaseless => Box::new(etcd_grpc::EtcdGrpc::connect(url, false).await?),
        Protocol::Redis => Box::new(redis::Redis::connect(url).await?),
        Protocol::Zookeeper => Box::new(zookeeper::Zookeeper::connect(url).await?),
        Protocol::Consul => Box::new(consul::Consul::connect(url).await?),
        Protocol::Dapr => Box::new(dapr::Dapr::connect(url).await?),
        Protocol::Echo => Box::new(echo::Echo::connect(url).await?),
    })
}

/// When to retry, for systems without a queue. The pauses are random.
pub(crate) struct RetryDelay {
    left: Duration,
}

impl RetryDelay {
    /// The longest pause between two attempts.
    const PAUSE_MAX: Duration = Duration::from_millis(10);

    pub(crate) fn new() -> Self {
        Self { left: WAIT }
    }

    /// Waits until the next attempt. Returns an error after the longest wait.
    pub(crate) async fn pause(&mut self) -> Result<(), Failure> {
        let pause = Self::PAUSE_MAX.mul_f64(rand::rng().random_range(0.0..1.0));
        let left = self.left.checked_sub(pause);
        self.left = left.ok_or_else(|| Failure::Refused("wait-timeout".to_owned()))?;
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

/// A unique name.
pub(crate) fn unique() -> String {
    format!("{:016x}", rand::rng().random::<u64>())
}
