//! Starts each contestant behind the same delays, and measures it.

use crate::clients::Protocol;
use crate::measure::load::Target;
use crate::measure::outcome::Outcome;
use crate::measure::plan::Plan;
use crate::peers::etcd;
use crate::peers::servers::Servers;
use crate::peers::sidelock::{Cluster, ClusterUse, Pod, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};
use crate::report::raw::Run;
use crate::scenarios::bench::{Bench, RunLabel, loaded};

pub const UNDELEGATED: &str = "sidelock";
pub const ETCD: &str = "etcd-grpc";

pub struct Deployment {
    pub name: &'static str,
    pub system: DeployedSystem,
}

pub enum DeployedSystem {
    Sidelock(Vec<Pod>, Box<Cluster>),
    Etcd(Servers),
}

impl Deployment {
    pub async fn start_all(bench: &mut Bench) -> anyhow::Result<Vec<Self>> {
        let (binaries, delays) = (bench.systems.binaries().clone(), bench.options.delays());
        let mut all = Vec::new();
        for one in bench.selected(&["sidelock-kept", "baseline-kept", UNDELEGATED]) {
            let baseline = one.baseline_of().and(binaries.baseline.as_ref());
            let cluster =
                Cluster::start_distant(baseline.unwrap_or(&binaries.sidelock), delays).await?;
            bench.note_version(one.name, cluster.version())?;
            all.push(Self {
                name: one.name,
                system: DeployedSystem::Sidelock(Vec::new(), Box::new(cluster)),
            });
        }
        if bench.is_selected(ETCD) {
            match etcd::start_distant(&binaries.built, delays).await {
                Ok(servers) => {
                    bench.note_version(ETCD, servers.version.clone())?;
                    all.push(Self {
                        name: ETCD,
                        system: DeployedSystem::Etcd(servers),
                    });
                }
                Err(error) => bench.note_absent(ETCD, format!("{error:#}"))?,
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
            DeployedSystem::Etcd(servers) => {
                let target = Target {
                    protocol: Protocol::EtcdGrpc,
                    urls: vec![servers.url.clone()],
                };
                loaded(label, &target, servers, plan).await?
            }
        };
        Ok(with_job_counts(run, &outcome))
    }
}

pub fn with_job_counts(mut run: Run, outcome: &Outcome) -> Run {
    let failed = outcome.refused.count() + outcome.errors.values().sum::<u64>();
    let share = outcome.local_grants as f64 / outcome.service.count() as f64;
    run.figures.insert("local_share".to_owned(), share);
    run.figures.insert("failed_jobs".to_owned(), failed as f64);
    run
}
