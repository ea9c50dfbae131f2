//! Other kinds of claims: readers with an occasional writer, a semaphore, and claims over three locks.

use std::time::Duration;

use super::bench::loaded;
use super::bench::{Bench, Case};
use crate::clients::Shape;
use crate::measure::plan::{Locks, Plan};
use crate::peers::sidelock::{Cluster, ClusterUse, Pod, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};

const WORKERS: usize = 64;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let delegated = cluster.pods(2, WITH_DELEGATIONS).await?;
    let direct = cluster.pods(2, WITHOUT_DELEGATIONS).await?;
    let base = Plan::closed(
        WORKERS,
        Duration::from_millis(bench.by_form(500, 1_500, 3_000)),
    );
    let one = |name: &str| Locks::Named(vec![format!("shapes/{name}")]);
    let cases = [
        (
            "readers, 1 of 100 writes",
            Plan {
                shape: Shape::Shared,
                writers_percent: 1,
                locks: one("shared"),
                ..base.clone()
            },
        ),
        (
            "a semaphore of 10",
            Plan {
                shape: Shape::Permit(10),
                locks: one("semaphore"),
                ..base.clone()
            },
        ),
        (
            "3 locks at once",
            Plan {
                shape: Shape::Several(3),
                locks: Locks::Own("shapes/several".to_owned()),
                ..base
            },
        ),
    ];
    for (name, plan) in cases {
        let case = Case::new("shapes", name, 0.0);
        for round in 0..bench.rounds {
            for (peer, pods) in [("sidelock-kept", &delegated), ("sidelock", &direct)] {
                if bench.is_selected(peer) {
                    shape(bench, &case, (peer, round), (&cluster, pods), &plan).await?;
                }
            }
        }
    }
    Ok(())
}

async fn shape(
    bench: &mut Bench,
    case: &Case,
    (peer, round): (&'static str, usize),
    (cluster, pods): (&Cluster, &[Pod]),
    plan: &Plan,
) -> anyhow::Result<()> {
    let part = ClusterUse { cluster, pods };
    let run = loaded(&case.by(peer, round), &part.target(), &part, plan)
        .await?
        .1;
    bench.record(run)
}
