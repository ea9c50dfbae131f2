//! The share of its rate that a hot lock keeps when its waiters give up.

use super::bench::{Bench, Case, number};
use super::hot_lock::{Entrant, entrants, patient, sidelock_rows};
use super::options::{ClaimKind, or_all, or_default, value_name};
use crate::clients::WaitLimit;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let [row, _] = sidelock_rows(bench);
    for kind in or_all(&bench.options.claims) {
        let usual: &[usize] = match kind {
            ClaimKind::Session => &[500, 5_000],
            _ => &[5_000],
        };
        for waiters in or_default(&bench.options.waiters, usual) {
            for round in 0..bench.options.rounds.unwrap_or(1) {
                // A new cluster, because the backlog of an overload would lower the patient rate.
                for entrant in entrants(bench, &[row]).await? {
                    compare(bench, &entrant, kind, waiters, round).await?;
                }
            }
        }
    }
    Ok(())
}

async fn compare(
    bench: &mut Bench,
    entrant: &Entrant,
    kind: ClaimKind,
    waiters: usize,
    round: usize,
) -> anyhow::Result<()> {
    let after = bench.options.wait();
    let ways = or_all(&bench.options.give_up).into_iter().map(Some);
    let mut patient_rate = None;
    for way in std::iter::once(None).chain(ways) {
        let how = way
            .as_ref()
            .map_or_else(|| "patient".to_owned(), value_name);
        let name = format!("{}, {waiters} waiters, {how}", value_name(&kind));
        let case = Case::new("give-up", name, number(waiters));
        let mut plan = patient(waiters, bench.options.measured_or(2_000));
        plan.warm_up = 2 * after;
        plan.limit = way.map(|by| WaitLimit { after, by }).or(plan.limit);
        let (_, mut run) = entrant.measure(bench, (&case, round), kind, &plan).await?;
        let rate = run.figures["pairs_per_s"];
        let share = rate / *patient_rate.get_or_insert(rate);
        run.figures.insert("share_kept".to_owned(), share);
        bench.record(run)?;
    }
    Ok(())
}
