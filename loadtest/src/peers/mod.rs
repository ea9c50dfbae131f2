//! The systems that are compared, and how each is started. A system that is not installed is left out.

pub mod certificates;
pub mod cgroup;
mod consul;
mod dapr;
pub mod delay_proxy;
mod echo;
pub mod etcd;
mod paths;
pub mod process;
mod redis;
mod running_system;
mod servers;
pub mod sidelock;
mod zookeeper;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context;

use self::certificates::Certificates;
pub use self::paths::{program, scratch, scratch_in_memory};
pub use self::running_system::{Access, RunningSystem};
use self::sidelock::ClusterWithPods;
use crate::clients::Protocol;
use crate::measure::load::Target;

#[derive(Debug, Clone)]
pub struct Binaries {
    pub sidelock: PathBuf,
    /// Another Sidelock binary to compare with.
    pub baseline: Option<PathBuf>,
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
    SidelockTls,
    Baseline,
    BaselineTls,
    Etcd,
    EtcdTls,
    Redis,
    RedisAlways,
    Zookeeper,
    Consul,
    Dapr,
    Echo,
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
        "baseline-kept",
        System::Baseline,
        Protocol::Sidelock,
        Access::Delegated,
        "the same with the baseline's binary",
    ),
    contestant(
        "sidelock-kept-unix",
        System::Sidelock,
        Protocol::Sidelock,
        Access::DelegatedSocket,
        "the same over a Unix socket",
    ),
    contestant(
        "sidelock-kept-stateless",
        System::Sidelock,
        Protocol::Sidelock,
        Access::DelegatedStateless,
        "locks that stay at a sidecar without a state directory",
    ),
    contestant(
        "baseline-kept-stateless",
        System::Baseline,
        Protocol::Sidelock,
        Access::DelegatedStateless,
        "the same with the baseline's binary",
    ),
    contestant(
        "sidelock",
        System::Sidelock,
        Protocol::Sidelock,
        Access::Direct,
        "Sidelock, every pair through the core (3 nodes)",
    ),
    contestant(
        "baseline",
        System::Baseline,
        Protocol::Sidelock,
        Access::Direct,
        "the same with the baseline's binary",
    ),
    contestant(
        "sidelock-unix",
        System::Sidelock,
        Protocol::Sidelock,
        Access::DirectSocket,
        "the same over a Unix socket",
    ),
    contestant(
        "sidelock-tls",
        System::SidelockTls,
        Protocol::Sidelock,
        Access::Direct,
        "Sidelock through the core, with mutual TLS between sidecar and nodes",
    ),
    contestant(
        "baseline-tls",
        System::BaselineTls,
        Protocol::Sidelock,
        Access::Direct,
        "the same with the baseline's binary",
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
        "etcd-grpc-tls",
        System::EtcdTls,
        Protocol::EtcdGrpc,
        Access::Only,
        "etcd's gRPC lock, a lease for each worker, with mutual TLS between client and nodes",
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

impl Contestant {
    /// For a row of the baseline, the name of the same row for the measured binary.
    pub fn baseline_of(&self) -> Option<String> {
        let is_baseline = matches!(self.system, System::Baseline | System::BaselineTls);
        is_baseline.then(|| self.name.replace("baseline", "sidelock"))
    }
}

pub fn named(name: &str) -> Option<Contestant> {
    CONTESTANTS.iter().copied().find(|one| one.name == name)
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
    let baseline = || binaries.baseline.as_deref().context("pass --baseline");
    Ok(match system {
        System::Sidelock => Box::new(ClusterWithPods::start(&binaries.sidelock).await?),
        System::SidelockTls => Box::new(ClusterWithPods::start_with_tls(&binaries.sidelock).await?),
        System::Baseline => Box::new(ClusterWithPods::start(baseline()?).await?),
        System::BaselineTls => Box::new(ClusterWithPods::start_with_tls(baseline()?).await?),
        System::EtcdTls => {
            let certificates = Certificates::create(&binaries.sidelock)?;
            Box::new(etcd::start(built, Some(certificates)).await?.into_servers())
        }
        System::Etcd => Box::new(etcd::start(built, None).await?.into_servers()),
        System::Redis => Box::new(redis::Redis::start(false).await?),
        System::RedisAlways => Box::new(redis::Redis::start(true).await?),
        System::Zookeeper => Box::new(zookeeper::start().await?),
        System::Consul => Box::new(consul::start(built).await?),
        System::Dapr => Box::new(dapr::Dapr::start(built).await?),
        System::Echo => Box::new(echo::Echo::start().await?),
    })
}
