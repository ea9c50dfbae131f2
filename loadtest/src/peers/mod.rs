//! The systems that are compared, and how each is started. A system that is not installed is left out.

pub mod certificates;
pub mod cgroup;
mod consul;
mod dapr;
pub mod delay_proxy;
pub mod delays;
mod echo;
pub mod etcd;
mod paths;
pub mod postgres;
pub mod process;
pub mod redis;
mod running_system;
pub mod servers;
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
) -> Contestant {
    Contestant {
        name,
        system,
        protocol,
        access,
    }
}

/// All contestants, in the order of the tables. loadtest/README.md describes them.
pub const CONTESTANTS: &[Contestant] = &[
    contestant(
        "sidelock-kept",
        System::Sidelock,
        Protocol::Sidelock,
        Access::Delegated,
    ),
    contestant(
        "baseline-kept",
        System::Baseline,
        Protocol::Sidelock,
        Access::Delegated,
    ),
    contestant(
        "sidelock-kept-unix",
        System::Sidelock,
        Protocol::Sidelock,
        Access::DelegatedSocket,
    ),
    contestant(
        "sidelock-kept-stateless",
        System::Sidelock,
        Protocol::Sidelock,
        Access::DelegatedStateless,
    ),
    contestant(
        "baseline-kept-stateless",
        System::Baseline,
        Protocol::Sidelock,
        Access::DelegatedStateless,
    ),
    contestant(
        "sidelock",
        System::Sidelock,
        Protocol::Sidelock,
        Access::Direct,
    ),
    contestant(
        "baseline",
        System::Baseline,
        Protocol::Sidelock,
        Access::Direct,
    ),
    contestant(
        "sidelock-unix",
        System::Sidelock,
        Protocol::Sidelock,
        Access::DirectSocket,
    ),
    contestant(
        "sidelock-kept-tls",
        System::SidelockTls,
        Protocol::Sidelock,
        Access::Delegated,
    ),
    contestant(
        "sidelock-tls",
        System::SidelockTls,
        Protocol::Sidelock,
        Access::Direct,
    ),
    contestant(
        "baseline-tls",
        System::BaselineTls,
        Protocol::Sidelock,
        Access::Direct,
    ),
    contestant(
        "sidelock-async",
        System::Sidelock,
        Protocol::SidelockAsync,
        Access::Direct,
    ),
    contestant(
        "sidelock-durable",
        System::Sidelock,
        Protocol::SidelockDurable,
        Access::Direct,
    ),
    contestant(
        "sidelock-redis",
        System::Sidelock,
        Protocol::Redis,
        Access::Redis,
    ),
    contestant(
        "sidelock-redis-shared",
        System::Sidelock,
        Protocol::RedisShared,
        Access::Redis,
    ),
    contestant(
        "etcd-gateway",
        System::Etcd,
        Protocol::EtcdGateway,
        Access::Only,
    ),
    contestant("etcd-grpc", System::Etcd, Protocol::EtcdGrpc, Access::Only),
    contestant(
        "etcd-grpc-leaseless",
        System::Etcd,
        Protocol::EtcdGrpcLeaseless,
        Access::Only,
    ),
    contestant(
        "etcd-grpc-tls",
        System::EtcdTls,
        Protocol::EtcdGrpc,
        Access::Only,
    ),
    contestant("redis", System::Redis, Protocol::Redis, Access::Only),
    contestant(
        "redis-shared",
        System::Redis,
        Protocol::RedisShared,
        Access::Only,
    ),
    contestant(
        "redis-always",
        System::RedisAlways,
        Protocol::Redis,
        Access::Only,
    ),
    contestant(
        "zookeeper",
        System::Zookeeper,
        Protocol::Zookeeper,
        Access::Only,
    ),
    contestant("consul", System::Consul, Protocol::Consul, Access::Only),
    contestant("dapr", System::Dapr, Protocol::Dapr, Access::Only),
    contestant("echo", System::Echo, Protocol::Echo, Access::Only),
];

impl Contestant {
    pub fn shares_connection(&self) -> bool {
        self.protocol == Protocol::RedisShared
    }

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
