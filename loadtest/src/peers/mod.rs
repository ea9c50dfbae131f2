//! The systems that are compared, and how each is started. A system that is not installed is left out.

mod consul;
mod dapr;
pub mod delay_proxy;
mod echo;
pub mod etcd;
pub mod process;
mod redis;
mod servers;
pub mod sidelock;
mod zookeeper;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use async_trait::async_trait;

use crate::clients::Protocol;
use crate::measure::load::Target;

#[derive(Debug, Clone)]
pub struct Binaries {
    pub sidelock: PathBuf,
    /// The folder in which `peers/install` puts the binaries that it builds.
    pub built: PathBuf,
}

/// One line of a table: a system and one way to call it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contestant {
    pub name: &'static str,
    pub about: &'static str,
    system: System,
    protocol: Protocol,
    access: Access,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum System {
    Sidelock,
    Etcd,
    Redis,
    RedisAlways,
    Zookeeper,
    Consul,
    Dapr,
    Echo,
}

/// How to reach a system. Only Sidelock has several ways: a sidecar with or without delegations, over TCP or a Unix socket, and for Redis
/// clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Delegated,
    DelegatedSocket,
    Direct,
    DirectSocket,
    /// The sidecar's address for Redis clients.
    Redis,
    Only,
}

const fn contestant(
    name: &'static str,
    system: System,
    protocol: Protocol,
    access: Access,
    about: &'static str,
) -> Contestant {
    Contestant {
        name,
        about,
        system,
        protocol,
        access,
    }
}

/// All contestants, in the order of the tables.
pub const CONTESTANTS: &[Contestant] = &[
    contestant(
        "sidelock-kept",
        System::Sidelock,
        Protocol::Sidelock,
        Access::Delegated,
        "Sidelock, locks that stay at the sidecar",
    ),
    contestant(
        "sidelock-kept-unix",
        System::Sidelock,
        Protocol::Sidelock,
        Access::DelegatedSocket,
        "the same over a Unix socket",
    ),
    contestant(
        "sidelock",
        System::Sidelock,
        Protocol::Sidelock,
        Access::Direct,
        "Sidelock, every pair through the core (3 nodes)",
    ),
    contestant(
        "sidelock-unix",
        System::Sidelock,
        Protocol::Sidelock,
        Access::DirectSocket,
        "the same over a Unix socket",
    ),
    contestant(
        "sidelock-async",
        System::Sidelock,
        Protocol::SidelockAsync,
        Access::Direct,
        "Sidelock through the core, with releases that do not wait",
    ),
    contestant(
        "sidelock-durable",
        System::Sidelock,
        Protocol::SidelockDurable,
        Access::Direct,
        "Sidelock with durable claims",
    ),
    contestant(
        "sidelock-redis",
        System::Sidelock,
        Protocol::Redis,
        Access::Redis,
        "Sidelock for Redis clients: the same commands as for Redis, every pair through the core (3 nodes)",
    ),
    contestant(
        "etcd-gateway",
        System::Etcd,
        Protocol::EtcdGateway,
        Access::Only,
        "etcd's JSON gateway, a lease for each worker (3 nodes, requests go to the leader)",
    ),
    contestant(
        "etcd-grpc",
        System::Etcd,
        Protocol::EtcdGrpc,
        Access::Only,
        "etcd's gRPC lock, a lease for each worker",
    ),
    contestant(
        "etcd-grpc-leaseless",
        System::Etcd,
        Protocol::EtcdGrpcLeaseless,
        Access::Only,
        "the same without a lease for each worker",
    ),
    contestant(
        "redis",
        System::Redis,
        Protocol::Redis,
        Access::Only,
        "Redis without persistence, SET NX PX and compare-and-delete (1 node)",
    ),
    contestant(
        "redis-always",
        System::RedisAlways,
        Protocol::Redis,
        Access::Only,
        "Redis with appendfsync always (1 node)",
    ),
    contestant(
        "zookeeper",
        System::Zookeeper,
        Protocol::Zookeeper,
        Access::Only,
        "ZooKeeper's lock recipe (3 nodes)",
    ),
    contestant(
        "consul",
        System::Consul,
        Protocol::Consul,
        Access::Only,
        "Consul's sessions and KV, requests go to the leader (3 servers)",
    ),
    contestant(
        "dapr",
        System::Dapr,
        Protocol::Dapr,
        Access::Only,
        "Dapr's lock through a daprd, on Redis without persistence",
    ),
    contestant(
        "echo",
        System::Echo,
        Protocol::Echo,
        Access::Only,
        "two requests of the same sizes to a bare axum server: the limit of local HTTP",
    ),
];

pub fn named(name: &str) -> Option<Contestant> {
    CONTESTANTS.iter().copied().find(|one| one.name == name)
}

/// A running system.
#[async_trait]
pub trait RunningSystem: Send + Sync {
    fn url(&self, access: Access) -> String;

    /// The process ids by role.
    fn processes(&self) -> Vec<(&'static str, u32)>;

    fn version(&self) -> String;

    /// The metrics of each process. Only Sidelock has any.
    async fn counters(&self) -> Vec<(&'static str, BTreeMap<String, f64>)> {
        Vec::new()
    }
}

/// The running systems. They are stopped when this value is dropped.
pub struct Systems {
    binaries: Binaries,
    running: BTreeMap<System, Box<dyn RunningSystem>>,
    /// The reasons why some systems do not run.
    absent: BTreeMap<System, String>,
}

impl Systems {
    pub fn new(binaries: Binaries) -> Self {
        Self {
            binaries,
            running: BTreeMap::new(),
            absent: BTreeMap::new(),
        }
    }

    pub fn binaries(&self) -> &Binaries {
        &self.binaries
    }

    /// Starts the system of this contestant. The error says why that is not possible.
    pub async fn ready(&mut self, one: Contestant) -> Result<(), String> {
        if let Some(reason) = self.absent.get(&one.system) {
            return Err(reason.clone());
        }
        if self.running.contains_key(&one.system) {
            return Ok(());
        }
        match start(one.system, &self.binaries).await {
            Ok(running) => {
                self.running.insert(one.system, running);
                Ok(())
            }
            Err(error) => {
                let reason = format!("{error:#}");
                self.absent.insert(one.system, reason.clone());
                Err(reason)
            }
        }
    }

    pub fn running(&self, one: Contestant) -> &dyn RunningSystem {
        let running = self.running.get(&one.system);
        running.expect("`ready` was called before").as_ref()
    }

    /// The address of a running system.
    pub fn target(&self, one: Contestant) -> Target {
        Target {
            protocol: one.protocol,
            urls: vec![self.running(one).url(one.access)],
        }
    }

    /// Stops all systems.
    pub fn clear(&mut self) {
        self.running.clear();
    }
}

async fn start(system: System, binaries: &Binaries) -> anyhow::Result<Box<dyn RunningSystem>> {
    let built = &binaries.built;
    Ok(match system {
        System::Sidelock => Box::new(sidelock::Pair::start(&binaries.sidelock).await?),
        System::Etcd => Box::new(etcd::start(built).await?.into_servers()),
        System::Redis => Box::new(redis::Redis::start(false).await?),
        System::RedisAlways => Box::new(redis::Redis::start(true).await?),
        System::Zookeeper => Box::new(zookeeper::start().await?),
        System::Consul => Box::new(consul::start(built).await?),
        System::Dapr => Box::new(dapr::Dapr::start(built).await?),
        System::Echo => Box::new(echo::Echo::start().await?),
    })
}

/// A temporary folder.
pub fn scratch(name: &str) -> anyhow::Result<tempfile::TempDir> {
    let prefix = format!("lockbench-{name}-");
    Ok(tempfile::Builder::new().prefix(&prefix).tempdir()?)
}

/// The path of a program from Debian or from `peers/install`. The error says what is missing.
pub fn program(built: Option<&Path>, name: &str) -> anyhow::Result<PathBuf> {
    let Some(built) = built else {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&path).map(|folder| folder.join(name));
        let found = found.into_iter().find(|path| path.is_file());
        return found.ok_or_else(|| anyhow::anyhow!("{name} is not installed"));
    };
    let path = built.join(name);
    if path.is_file() {
        return Ok(path);
    }
    let reason = std::fs::read_to_string(built.join(format!("{name}.absent")));
    Err(anyhow::anyhow!(match reason {
        Ok(reason) => reason.trim().to_owned(),
        Err(_) => format!("{name} is not installed"),
    }))
}
