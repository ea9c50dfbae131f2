//! Floods of each kind under the default memory limits: kills, memory, answers, and whether bystanders keep their locks.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use sidelock::platform::clock::{BootClock, Clock, Instant};
use tokio::time::timeout;

use super::bench::number;
use super::bench::{Bench, Case};
use super::form::Form;
use crate::footprint::deployment::Deployment;
use crate::footprint::flood::{self, Extent, Tally};
use crate::footprint::kinds::{KINDS, Kind, Size};
use crate::footprint::recovery::{Step, purge_log};
use crate::measure::usage;
use crate::peers::cgroup::ParentCgroup;
use crate::report::markdown::digits;
use crate::report::raw::Run;

/// The smaller forms only show that the scenario works.
const SAMPLE_KINDS: [&str; 2] = ["durable", "redis-connections"];
const SAMPLE_FACTOR: f64 = 0.01;
const TIMED_DEFAULT: Duration = Duration::from_secs(10);
/// Longer than the lease of a bystander.
const HOLD: Duration = Duration::from_secs(5);
/// Enough for the 100,000 entries between two snapshots, if the size of the log causes none earlier.
const PURGE_TIMEOUT: Duration = Duration::from_secs(240);
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

type Series = BTreeMap<String, Vec<f64>>;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let parent = match ParentCgroup::find() {
        Ok(parent) => parent,
        Err(why) => return bench.note_absent("footprint", format!("no memory cgroup: {why:#}")),
    };
    flood::raise_file_limit()?;
    let options = bench.options.clone();
    let is_full = bench.form == Form::Full;
    let mut factors = match (options.sizes.is_empty(), is_full) {
        (false, _) => options.sizes,
        (true, true) => vec![1.0, 10.0],
        (true, false) => vec![SAMPLE_FACTOR],
    };
    factors.sort_by(f64::total_cmp);
    let is_chosen = |kind: &&Kind| match options.kinds.is_empty() {
        true => is_full || SAMPLE_KINDS.contains(&kind.name),
        false => options.kinds.iter().any(|name| name == kind.name),
    };
    let mut failed = Vec::new();
    for kind in KINDS.iter().filter(is_chosen) {
        if let Err(error) = measure(bench, &parent, kind, &factors).await {
            bench.print_line(&format!("{} failed: {error:#}", kind.name));
            failed.push(kind.name);
        }
    }
    ensure!(failed.is_empty(), "not measured: {}", failed.join(", "));
    Ok(())
}

/// `factors` are in ascending order.
async fn measure(
    bench: &mut Bench,
    parent: &ParentCgroup,
    kind: &'static Kind,
    factors: &[f64],
) -> anyhow::Result<()> {
    let Size::Units(usual, time) = kind.size else {
        let time = bench
            .options
            .seconds
            .map_or(TIMED_DEFAULT, Duration::from_secs);
        return timed(bench, parent, kind, time).await;
    };
    for (place, &factor) in factors.iter().enumerate() {
        let extent = Extent {
            units: scaled(usual, factor),
            time,
            hold: HOLD.mul_f64(factor.clamp(0.1, 1.0)),
        };
        let recovers = kind.fills_table && place + 1 == factors.len();
        sized(bench, parent, kind, (factor, extent), recovers).await?;
    }
    Ok(())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a factor is positive, and the cast saturates"
)]
fn scaled(usual: usize, factor: f64) -> usize {
    (number(usual) * factor).ceil() as usize
}

async fn sized(
    bench: &mut Bench,
    parent: &ParentCgroup,
    kind: &'static Kind,
    (factor, extent): (f64, Extent),
    recovers: bool,
) -> anyhow::Result<()> {
    let mut deployment = Deployment::start(&bench.systems.binaries().sidelock, parent).await?;
    prepare(&deployment, kind).await?;
    let began = BootClock.now();
    let mut tally = flood::run(kind, &deployment.flooded, extent, deployment.next_kill()).await?;
    if kind.fills_table {
        fill_table(&mut deployment, kind, extent, began, &mut tally).await?;
    }
    let name = format!("{} ×{factor}", kind.name);
    let mut run = flood_run(&mut deployment, &name, began, tally).await;
    run.figures
        .insert("wanted".to_owned(), number(extent.units));
    record(bench, run)?;
    if !recovers {
        return Ok(());
    }
    // For a small sample, this would take minutes.
    if factor >= 1.0 && deployment.nodes.kills() == 0 {
        let purged = timeout(PURGE_TIMEOUT, purge_log(&deployment)).await;
        if let Err(error) = purged.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            bench.print_line(&format!("the leader has not purged its log: {error:#}"));
        }
    }
    recover(bench, &mut deployment, &name).await
}

/// Takes the locks that the flood waits for or lists.
async fn prepare(deployment: &Deployment<'_>, kind: &Kind) -> anyhow::Result<()> {
    if let Some(setup) = kind.setup
        && let Size::Units(units, time) = setup.size
    {
        let hold = Duration::ZERO;
        let extent = Extent { units, time, hold };
        let tally = flood::run(setup, &deployment.other, extent, deployment.next_kill()).await?;
        ensure!(tally.accepted == units, "before {}: {tally:?}", kind.name);
    }
    Ok(())
}

/// A sidecar's budget and an identity's share end a flood before the table is full, so new sidecars continue it.
async fn fill_table(
    deployment: &mut Deployment<'_>,
    kind: &'static Kind,
    whole: Extent,
    began: Instant,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    loop {
        let rest = Extent {
            units: whole.units.saturating_sub(tally.accepted),
            time: whole.time.saturating_sub(BootClock.now().since(began)),
            ..whole
        };
        if rest.units == 0 || rest.time.is_zero() || deployment.nodes.kills() > 0 {
            return Ok(());
        }
        let Ok(pod) = deployment.add_pod().await else {
            tally
                .answers
                .insert("a further sidecar got no session".to_owned(), 1);
            return Ok(());
        };
        let more = flood::run(kind, &pod, rest, deployment.next_kill()).await?;
        tally.add(&more);
        if more.accepted == 0 {
            return Ok(());
        }
    }
}

async fn recover(
    bench: &mut Bench,
    deployment: &mut Deployment<'_>,
    name: &str,
) -> anyhow::Result<()> {
    for step in Step::ALL {
        let began = BootClock.now();
        let done = timeout(STEP_TIMEOUT, step.run(deployment)).await;
        let done = done.unwrap_or_else(|_| Err(anyhow!("not done after {STEP_TIMEOUT:?}")));
        let mut run = observed(deployment, &format!("{name}, {}", step.name()), began).await;
        run.figures
            .insert("failed".to_owned(), f64::from(done.is_err()));
        match done {
            Ok(figures) => insert(&mut run, figures),
            Err(error) => run.answers = [(format!("{error:#}").replace('\n', " "), 1)].into(),
        }
        record(bench, run)?;
    }
    Ok(())
}

async fn timed(
    bench: &mut Bench,
    parent: &ParentCgroup,
    kind: &'static Kind,
    time: Duration,
) -> anyhow::Result<()> {
    let mut deployment = Deployment::start(&bench.systems.binaries().sidelock, parent).await?;
    let extent = Extent {
        units: usize::MAX,
        time,
        hold: Duration::ZERO,
    };
    let mut series = Series::new();
    let stop = async {
        tokio::select! {
            () = deployment.next_kill() => {}
            () = sample_each_second(&deployment, &mut series) => {}
        }
    };
    let began = BootClock.now();
    let tally = flood::run(kind, &deployment.flooded, extent, stop).await?;
    let mut run = flood_run(&mut deployment, kind.name, began, tally).await;
    // The greatest size, because the log shrinks whenever old entries are purged.
    let disk = series.get("node_disk_mb").map_or(&[][..], Vec::as_slice);
    for (place, quarter) in disk.chunks(disk.len().div_ceil(4).max(1)).enumerate() {
        let greatest = quarter.iter().copied().fold(0.0, f64::max);
        run.figures
            .insert(format!("disk_quarter{}_mb", place + 1), greatest);
    }
    run.series = series;
    record(bench, run)
}

async fn sample_each_second(deployment: &Deployment<'_>, series: &mut Series) {
    loop {
        for (name, value) in [
            ("sidecar_heap_mb", deployment.sidecars.current_mb()),
            ("node_heap_mb", deployment.nodes.current_mb()),
            ("node_disk_mb", deployment.disk_mb()),
        ] {
            let rounded = (value * 10.0).round() / 10.0;
            series.entry(name.to_owned()).or_default().push(rounded);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn flood_run(
    deployment: &mut Deployment<'_>,
    name: &str,
    began: Instant,
    tally: Tally,
) -> Run {
    let state_mb = usage::disk_mb(&deployment.flooded.state);
    let mut run = observed(deployment, name, began).await;
    let figures = [
        ("sent", number(tally.sent)),
        ("accepted", number(tally.accepted)),
        ("state_mb", state_mb),
    ];
    insert(&mut run, figures);
    run.answers = tally.answers;
    run
}

async fn observed(deployment: &mut Deployment<'_>, name: &str, began: Instant) -> Run {
    let took = BootClock.now().since(began);
    let observation = deployment.observe().await;
    Case::new("footprint", name, 0.0)
        .by("sidelock", 0)
        .figures([
            ("seconds", took.as_secs_f64()),
            ("sidecar_kills", number(observation.sidecar_kills)),
            ("node_kills", number(observation.node_kills)),
            ("sidecar_peak_mb", observation.sidecar_peak_mb),
            ("node_peak_mb", observation.node_peak_mb),
            ("near_bystander_lost", f64::from(observation.lost[0])),
            ("far_bystander_lost", f64::from(observation.lost[1])),
            ("nodes_running", number(deployment.nodes.running())),
            ("disk_mb", deployment.disk_mb()),
        ])
}

fn insert(run: &mut Run, figures: impl IntoIterator<Item = (&'static str, f64)>) {
    let figures = figures
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value));
    run.figures.extend(figures);
}

/// Also prints the figures, since the report comes only after all kinds.
fn record(bench: &mut Bench, run: Run) -> anyhow::Result<()> {
    let figures = run
        .figures
        .iter()
        .map(|(name, value)| format!("{name} {}", digits(*value)));
    let figures: Vec<_> = figures.collect();
    bench.print_line(&format!(
        "{}: {}; {:?}",
        run.case,
        figures.join(", "),
        run.answers
    ));
    bench.record(run)
}
