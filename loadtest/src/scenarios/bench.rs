//! What all scenarios share: starting peers, measuring a run, writing raw data and showing progress.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::form::Form;
use super::options::ScenarioOptions;
use super::used::Sample;
use crate::measure::load::{self, Target};
use crate::measure::outcome::Outcome;
use crate::measure::plan::Plan;
use crate::measure::probe;
use crate::peers::{CONTESTANTS, Contestant, RunningSystem, Systems};
use crate::report::HEADLINE_ROUNDS;
use crate::report::raw::{Absent, Line, Run, Version, Writer};

/// The scenario and the case of a run.
#[derive(Debug, Clone)]
pub struct Case {
    pub scenario: &'static str,
    pub name: String,
    /// The case as a number for the axis of a plot.
    pub x: f64,
}

/// A running benchmark.
pub struct Bench {
    pub form: Form,
    pub rounds: usize,
    pub options: ScenarioOptions,
    pub systems: Systems,
    writer: Writer,
    /// Only these peers. All of them if the list is empty.
    only: Vec<String>,
    /// Peers whose version is already in the raw data.
    known: BTreeSet<&'static str>,
    absent: BTreeMap<&'static str, String>,
    /// The current progress line on a terminal.
    bar: Option<ProgressBar>,
    runs: usize,
}

/// The contestant and the case of a run.
#[derive(Debug, Clone)]
pub struct RunLabel {
    case: Case,
    peer: &'static str,
    round: usize,
}

impl Case {
    pub fn new(scenario: &'static str, name: impl Into<String>, x: f64) -> Self {
        Self {
            scenario,
            name: name.into(),
            x,
        }
    }

    pub fn by(&self, peer: &'static str, round: usize) -> RunLabel {
        RunLabel {
            case: self.clone(),
            peer,
            round,
        }
    }

    /// A case with this number of workers.
    pub fn workers(scenario: &'static str, workers: usize) -> Self {
        let name = match workers {
            1 => "1 worker".to_owned(),
            more => format!("{more} workers"),
        };
        Self::new(scenario, name, number(workers))
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts here are far below 2^52")]
pub fn number(count: usize) -> f64 {
    count as f64
}

/// Every second round runs backwards, so that no peer always follows the same other one, or gains from a machine that slows down.
pub fn in_turn<T>(peers: &[T], round: usize) -> Vec<&T> {
    let mut order = Vec::from_iter(peers);
    if round % 2 == 1 {
        order.reverse();
    }
    order
}

impl Bench {
    pub fn new(
        form: Form,
        rounds: usize,
        systems: Systems,
        writer: Writer,
        only: Vec<String>,
    ) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let style =
                ProgressStyle::with_template("{spinner} {elapsed_precise} {pos} runs  {msg}")
                    .expect("a template that was tried");
            let bar = ProgressBar::new_spinner().with_style(style);
            bar.enable_steady_tick(Duration::from_millis(200));
            bar
        });
        Self {
            form,
            rounds,
            options: ScenarioOptions::default(),
            systems,
            writer,
            only,
            known: BTreeSet::new(),
            absent: BTreeMap::new(),
            bar,
            runs: 0,
        }
    }

    /// Removes the progress line.
    pub fn finish(&mut self) -> anyhow::Result<()> {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
        Ok(())
    }

    pub fn runs(&self) -> usize {
        self.runs
    }

    /// The rounds of a case that has a headline figure.
    pub fn headline_rounds(&self) -> usize {
        self.options.rounds.unwrap_or(HEADLINE_ROUNDS)
    }

    /// One of three values, depending on the form.
    pub fn by_form<T>(&self, smoke: T, quick: T, full: T) -> T {
        match self.form {
            Form::Smoke => smoke,
            Form::Quick => quick,
            Form::Full => full,
        }
    }

    /// Shows the progress.
    pub fn show_progress(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.set_message(text.to_owned()),
            None => eprintln!("{text}"),
        }
    }

    /// Prints a line that stays on the screen.
    pub fn print_line(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.println(text),
            None => eprintln!("{text}"),
        }
    }

    /// Whether a peer was selected.
    pub fn is_selected(&self, name: &str) -> bool {
        // Its thousands of leases expire a minute later, which slows down etcd's other rows in the next round.
        let is_default = name != "etcd-grpc-leaseless";
        (is_default && self.only.is_empty()) || self.only.iter().any(|one| one == name)
    }

    /// The selected peers among `names`, or among all if that is empty, in the order of the tables.
    pub fn selected(&self, names: &[&str]) -> Vec<Contestant> {
        // The baseline runs beside each selected row of the measured binary.
        let has_baseline = self.systems.binaries().baseline.is_some();
        let selected = CONTESTANTS.iter().filter(|one| match one.baseline_of() {
            Some(row) => has_baseline && (self.is_selected(&row) || self.is_selected(one.name)),
            None => self.is_selected(one.name),
        });
        let named = selected.filter(|one| names.is_empty() || names.contains(&one.name));
        named.copied().collect()
    }

    /// The selected peers that could be started.
    pub async fn contestants(&mut self, names: &[&str]) -> anyhow::Result<Vec<Contestant>> {
        let mut ready = Vec::new();
        for one in &self.selected(names) {
            self.show_progress(&format!("starting {}", one.name));
            match self.systems.ready(*one).await {
                Ok(()) => {
                    self.note_version(one.name, self.systems.running(*one).version())?;
                    ready.push(*one);
                }
                Err(reason) => self.note_absent(one.name, reason)?,
            }
        }
        Ok(ready)
    }

    pub fn note_version(&mut self, peer: &'static str, version: String) -> anyhow::Result<()> {
        if self.known.insert(peer) {
            let version = Version {
                peer: peer.to_owned(),
                version,
            };
            self.writer.write(&Line::Version(version))?;
        }
        Ok(())
    }

    pub fn note_absent(&mut self, peer: &'static str, reason: String) -> anyhow::Result<()> {
        if self.absent.insert(peer, reason.clone()).is_none() {
            self.print_line(&format!("{peer} is absent: {reason}"));
            let peer = peer.to_owned();
            self.writer.write(&Line::Absent(Absent { peer, reason }))?;
        }
        Ok(())
    }

    pub async fn measure(
        &mut self,
        case: &Case,
        one: Contestant,
        round: usize,
        plan: &Plan,
    ) -> anyhow::Result<()> {
        let target = self.systems.target(one);
        let running = self.systems.running(one);
        let (_, run) = loaded(&case.by(one.name, round), &target, running, plan).await?;
        self.record(run)
    }

    /// Measures the disk alone.
    pub async fn disk(
        &mut self,
        case: &Case,
        round: usize,
        measured: Duration,
    ) -> anyhow::Result<()> {
        if !self.is_selected("fdatasync") {
            return Ok(());
        }
        let folder = crate::peers::scratch("disk")?;
        let path = folder.path().to_owned();
        let probe = move || probe::fdatasync(&path, measured);
        let latencies = tokio::task::spawn_blocking(probe).await??;
        let outcome = Outcome {
            acquire: latencies,
            seconds: measured.as_secs_f64(),
            ..Outcome::default()
        };
        self.record(case.by("fdatasync", round).latencies(&outcome))
    }

    /// Adds a run to the raw data.
    pub fn record(&mut self, mut run: Run) -> anyhow::Result<()> {
        // A ratio to a run without grants is not a number, which JSON cannot store.
        run.figures.retain(|_, value| value.is_finite());
        self.runs += 1;
        if let Some(bar) = &self.bar {
            bar.inc(1);
        }
        self.show_progress(&summary(&run));
        self.writer.write(&Line::Run(Box::new(run)))
    }
}

/// A summary of a run in one line.
fn summary(run: &Run) -> String {
    let names = [
        ("pairs_per_s", "pairs/s"),
        ("share_kept", "of the rate"),
        ("entries_per_grant", "entries per grant"),
        ("recovery_s", "s to recover"),
        ("open_at_end", "jobs open"),
        ("join_us", "µs"),
        ("acquire_p50_ms", "ms p50"),
        ("acquire_p99_ms", "ms p99"),
        ("gap_mean_ms", "ms gap"),
        ("ready_ms", "ms to ready"),
        ("first_grant_ms", "ms to the first grant"),
        ("longest_pause_ms", "ms without a grant"),
        ("locks_lost", "locks lost"),
        ("restart_s", "s to restart"),
        ("cores_used", "cores"),
    ];
    let figures = names.iter().filter_map(|(name, unit)| {
        let value = run.figures.get(*name).filter(|value| **value > 0.0)?;
        Some(format!("{value:.3} {unit}"))
    });
    let figures: Vec<_> = figures.collect();
    let Run {
        scenario,
        case,
        peer,
        round,
        ..
    } = run;
    format!(
        "{scenario}, {case}, {peer}, round {}: {}",
        round + 1,
        figures.join(", ")
    )
}

/// Measures a target and the resources that it uses. Does not write raw data.
pub async fn loaded(
    label: &RunLabel,
    target: &Target,
    running: &dyn RunningSystem,
    plan: &Plan,
) -> anyhow::Result<(Outcome, Run)> {
    let watch = async {
        let over = tokio::time::sleep(plan.measured);
        let before = Sample::of(running).await;
        over.await;
        before.until(&Sample::of(running).await)
    };
    let (outcome, used) = load::run_watched(target, plan, watch).await?;
    let mut run = label.run(&outcome);
    run.figures.extend(used.per_pair(outcome.pairs()));
    Ok((outcome, run))
}

/// The same for any other work.
pub async fn loaded_by(
    label: &RunLabel,
    running: &dyn RunningSystem,
    work: impl Future<Output = anyhow::Result<Outcome>>,
) -> anyhow::Result<(Outcome, Run)> {
    let before = Sample::of(running).await;
    let outcome = work.await?;
    let used = before.until(&Sample::of(running).await);
    let mut run = label.run(&outcome);
    run.figures.extend(used.per_pair(outcome.acquire.count()));
    Ok((outcome, run))
}

impl RunLabel {
    pub fn run(&self, outcome: &Outcome) -> Run {
        let mut errors = outcome.refusals.clone();
        errors.extend(outcome.errors.clone());
        let histogram = ("acquire".to_owned(), outcome.acquire.encode());
        Run {
            histograms: BTreeMap::from([histogram]),
            errors,
            ..self.with(outcome.figures())
        }
    }

    /// A run that has only latencies.
    pub fn latencies(&self, outcome: &Outcome) -> Run {
        let mut run = self.run(outcome);
        run.figures.retain(|name, _| name.starts_with("acquire"));
        run
    }

    pub fn with(&self, figures: impl IntoIterator<Item = (String, f64)>) -> Run {
        Run {
            scenario: self.case.scenario.to_owned(),
            case: self.case.name.clone(),
            x: self.case.x,
            peer: self.peer.to_owned(),
            round: self.round,
            figures: figures.into_iter().collect(),
            ..Run::default()
        }
    }

    pub fn figures<const N: usize>(&self, figures: [(&str, f64); N]) -> Run {
        self.with(figures.map(|(name, value)| (name.to_owned(), value)))
    }
}
