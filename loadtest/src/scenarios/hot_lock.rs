//! The systems and the load of the scenarios in which four pods contend for one lock.

use std::rc::Rc;
use std::time::Duration;

use super::bench::{Bench, Case, loaded};
use super::options::ClaimKind;
use crate::clients::{GiveUp, LEASE, Protocol, Shape, WaitLimit, unique};
use crate::footprint::flood::raise_file_limit;
use crate::measure::load::Target;
use crate::measure::outcome::Outcome;
use crate::measure::plan::{Locks, Plan};
use crate::peers::Contestant;
use crate::peers::sidelock::{Cluster, ClusterUse, Pod, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};
use crate::report::raw::Run;

pub const PODS: usize = 4;
pub const HOLD: Duration = Duration::from_millis(5);

/// A running system. Sidelock has [`PODS`] sidecars.
pub struct Entrant {
    pub name: &'static str,
    servers: EntrantServers,
}

enum EntrantServers {
    Sidelock {
        pods: Vec<Pod>,
        cluster: Rc<Cluster>,
    },
    Other(Contestant),
}

/// Starts the selected peers among `names`.
pub async fn entrants(bench: &mut Bench, names: &[&str]) -> anyhow::Result<Vec<Entrant>> {
    raise_file_limit()?;
    let binaries = bench.systems.binaries().clone();
    let mut others = bench.selected(names);
    let mut entrants = Vec::new();
    for (prefix, binary) in [
        ("sidelock", Some(binaries.sidelock)),
        ("baseline", binaries.baseline),
    ] {
        let rows: Vec<_> = others
            .extract_if(.., |one| one.name.starts_with(prefix))
            .collect();
        let Some(binary) = binary.filter(|_| !rows.is_empty()) else {
            continue;
        };
        let mut cluster = Cluster::start(&binary).await?;
        let mut sidecars = Vec::new();
        for row in rows {
            let flags = if row.name.ends_with("-kept") {
                WITH_DELEGATIONS
            } else {
                WITHOUT_DELEGATIONS
            };
            sidecars.push((row.name, cluster.pods(PODS, flags).await?));
            bench.note_version(row.name, cluster.version())?;
        }
        let cluster = Rc::new(cluster);
        entrants.extend(sidecars.into_iter().map(|(name, pods)| Entrant {
            name,
            servers: EntrantServers::Sidelock {
                pods,
                cluster: Rc::clone(&cluster),
            },
        }));
    }
    for other in others {
        let started = bench.contestants(&[other.name]).await?;
        entrants.extend(started.into_iter().map(|one| Entrant {
            name: one.name,
            servers: EntrantServers::Other(one),
        }));
    }
    Ok(entrants)
}

/// The rows of the binary and of the baseline: with the default settings, unless `--peers` leaves those out.
pub fn sidelock_rows(bench: &Bench) -> [&'static str; 2] {
    match bench.is_selected("sidelock-kept") {
        true => ["sidelock-kept", "baseline-kept"],
        false => ["sidelock", "baseline"],
    }
}

impl Entrant {
    /// Empty for systems other than Sidelock.
    pub fn pods(&self) -> &[Pod] {
        match &self.servers {
            EntrantServers::Sidelock { pods, .. } => pods,
            EntrantServers::Other(_) => &[],
        }
    }

    /// Does not write raw data. Only Sidelock has kinds of claims.
    pub async fn measure(
        &self,
        bench: &Bench,
        (case, round): (&Case, usize),
        kind: ClaimKind,
        plan: &Plan,
    ) -> anyhow::Result<(Outcome, Run)> {
        let label = case.by(self.name, round);
        let part = match &self.servers {
            EntrantServers::Sidelock { pods, cluster } => ClusterUse { cluster, pods },
            EntrantServers::Other(one) => {
                let systems = &bench.systems;
                return loaded(&label, &systems.target(*one), systems.running(*one), plan).await;
            }
        };
        let (protocol, shape, writers_percent) = match kind {
            ClaimKind::Session => (Protocol::Sidelock, Shape::Exclusive, 0),
            ClaimKind::Durable => (Protocol::SidelockDurable, Shape::Exclusive, 0),
            // Readers alone would never wait.
            ClaimKind::Shared => (Protocol::Sidelock, Shape::Shared, 50),
            ClaimKind::Semaphore => (Protocol::Sidelock, Shape::Permit(2), 0),
            ClaimKind::Several => (Protocol::Sidelock, Shape::Several(3), 0),
        };
        let target = Target {
            protocol,
            ..part.target()
        };
        let plan = Plan {
            shape,
            writers_percent,
            ..plan.clone()
        };
        loaded(&label, &target, &part, &plan).await
    }
}

/// A new name, so that nothing that a run leaves behind can block the next one.
pub fn new_lock() -> String {
    format!("hot-{}", unique())
}

/// A closed loop on a new lock, whose workers give up only after the end of the run.
pub fn patient(waiters: usize, measured: Duration) -> Plan {
    Plan {
        locks: Locks::Named(vec![new_lock()]),
        hold: HOLD,
        limit: Some(WaitLimit {
            after: LEASE,
            by: GiveUp::Timeout,
        }),
        ..Plan::closed(waiters, measured)
    }
}
