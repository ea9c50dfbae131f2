//! Starts each contestant behind the same delays, and measures it.

use crate::clients::Protocol;
use crate::measure::load::Target;
use crate::measure::outcome::Outcome;
use crate::measure::plan::Plan;
use crate::peers::postgres::Postgres;
use crate::peers::redis::Redis;
use crate::peers::sidelock::{Cluster, ClusterUse, Pod, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};
use crate::peers::{Access, RunningSystem, delay_proxy, etcd};
use crate::report::raw::Run;
use crate::scenarios::bench::{Bench, RunLabel, loaded};

pub const DELEGATED: &str = "sidelock-kept";
pub const BASELINE: &str = "baseline-kept";
pub const UNDELEGATED: &str = "sidelock";
pub const ETCD: &str = "etcd-grpc";
pub const POSTGRES: &str = "postgres";
pub const REDIS: &str = "redis";

pub struct Deployment {
    pub name: &'static str,
    pub system: DeployedSystem,
}

pub enum DeployedSystem {
    Sidelock(Vec<Pod>, Box<Cluster>),
    Other(Box<dyn RunningSystem>, Target),
}

impl Deployment {
    /// Starts the selected peers among `names`.
    pub async fn start_all(bench: &mut Bench, names: &[&'static str]) -> anyhow::Result<Vec<Self>> {
        let (binaries, delays) = (bench.systems.binaries().clone(), bench.options.delays());
        let mut all = Vec::new();
        let (ours, others): (Vec<_>, Vec<_>) = names
            .iter()
            .partition(|it| [DELEGATED, BASELINE, UNDELEGATED].contains(it));
        for one in bench.selected(&ours) {
            let baseline = one.baseline_of().and(binaries.baseline.as_ref());
            let cluster =
                Cluster::start_distant(baseline.unwrap_or(&binaries.sidelock), delays).await?;
            bench.note_version(one.name, cluster.version())?;
            all.push(Self {
                name: one.name,
                system: DeployedSystem::Sidelock(Vec::new(), Box::new(cluster)),
            });
        }
        for name in others {
            if !bench.is_selected(name) {
                continue;
            }
            match start_other(bench, name).await {
                Ok((running, target)) => {
                    bench.note_version(name, running.version())?;
                    let system = DeployedSystem::Other(running, target);
                    all.push(Self { name, system });
                }
                Err(error) => bench.note_absent(name, format!("{error:#}"))?,
            }
        }
        Ok(all)
    }

    pub async fn grow_to(&mut self, count: usize) -> anyhow::Result<()> {
        if let DeployedSystem::Sidelock(pods, cluster) = &mut self.system {
            let flags = match self.name {
                UNDELEGATED => WITHOUT_DELEGATIONS,
                _ => WITH_DELEGATIONS,
            };
            pods.extend(
                cluster
                    .pods(count.saturating_sub(pods.len()), flags)
                    .await?,
            );
        }
        Ok(())
    }

    /// Sidelock uses its first `count` pods, and `protocol`.
    pub async fn measure(
        &self,
        label: &RunLabel,
        count: usize,
        protocol: Protocol,
        plan: &Plan,
    ) -> anyhow::Result<Run> {
        let (outcome, run) = match &self.system {
            DeployedSystem::Sidelock(pods, cluster) => {
                let part = ClusterUse {
                    cluster,
                    pods: &pods[..count],
                };
                loaded(
                    label,
                    &Target {
                        protocol,
                        ..part.target()
                    },
                    &part,
                    plan,
                )
                .await?
            }
            DeployedSystem::Other(running, target) => {
                loaded(label, target, running.as_ref(), plan).await?
            }
        };
        Ok(with_job_counts(run, &outcome))
    }
}

async fn start_other(
    bench: &Bench,
    name: &str,
) -> anyhow::Result<(Box<dyn RunningSystem>, Target)> {
    let (built, delays) = (&bench.systems.binaries().built, bench.options.delays());
    let (running, protocol): (Box<dyn RunningSystem>, _) = match name {
        POSTGRES => (Box::new(Postgres::start().await?), Protocol::Postgres),
        REDIS => (
            Box::new(Redis::start(false).await?),
            Protocol::RedisSlowRetry,
        ),
        _ => (
            Box::new(etcd::start_distant(built, delays).await?),
            Protocol::EtcdGrpc,
        ),
    };
    let url = running.url(Access::Only);
    // etcd's URL is already that of a proxy.
    let urls = vec![match name {
        ETCD => url,
        _ => delay_proxy::start_for_url(&url, delays.one_way)?,
    }];
    Ok((running, Target { protocol, urls }))
}

pub fn with_job_counts(mut run: Run, outcome: &Outcome) -> Run {
    let failed = outcome.refused.count() + outcome.errors.values().sum::<u64>();
    let share = outcome.local_grants as f64 / outcome.service.count() as f64;
    run.figures.insert("local_share".to_owned(), share);
    run.figures.insert("failed_jobs".to_owned(), failed as f64);
    run
}
