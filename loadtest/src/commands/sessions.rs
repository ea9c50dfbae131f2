//! Runs simulated sidecars, and prints their counts as a line of JSON every second. After SIGUSR1, each of them holds a lock.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::OnceCell;

use sidelock::platform::clock::{BootClock, Clock};
use sidelock::telemetry::metrics::sidecar_metrics::SidecarMetrics;
use sidelock::tls::credentials::{CredentialFiles, Credentials};

use crate::clients::session::{SimulatedSidecar, await_turn};
use crate::measure::scrape::{JEOPARDIES, parse};
use crate::scenarios::fleet::Seen;

/// The number of sidecars that start or claim at the same time.
const STARTING_MAX: usize = 16;
/// How often the delay of this process is measured.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Runs until the process is stopped.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Addresses of the nodes
    #[arg(long, value_delimiter = ',', required = true)]
    core: Vec<String>,
    /// Number of sidecars
    #[arg(long)]
    count: usize,
    /// PEM files with certificate, key and authorities, if the nodes use TLS
    #[arg(long, num_args = 3, value_names = ["CERT", "KEY", "CA"])]
    tls: Option<Vec<PathBuf>>,
}

#[derive(Default)]
struct Sidecars {
    /// Set when all have started.
    all: OnceCell<Vec<SimulatedSidecar>>,
    metrics: Arc<SidecarMetrics>,
    attached: AtomicU64,
    holding: AtomicU64,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    let sidecars = Sidecars::default();
    tokio::try_join!(sidecars.start_and_hold(&args), sidecars.report())?;
    Ok(())
}

impl Sidecars {
    async fn start_and_hold(&self, args: &Args) -> anyhow::Result<()> {
        let mut hold_signal = signal(SignalKind::user_defined1())?;
        let tls = args.tls.as_deref().map(credentials).transpose()?;
        let start = async |number| {
            let name = format!("idle-{}-{number}", std::process::id());
            let metrics = Arc::clone(&self.metrics);
            let sidecar = SimulatedSidecar::start(&args.core, name, tls.clone(), metrics).await;
            self.attached.fetch_add(1, Ordering::Relaxed);
            sidecar
        };
        let started = futures::stream::iter(0..args.count).map(start);
        let started = started.buffer_unordered(STARTING_MAX).collect();
        let all = self.all.get_or_init(|| started).await;
        hold_signal.recv().await;
        let began = BootClock.now();
        let hold = async |(place, sidecar): (usize, &SimulatedSidecar)| {
            await_turn(began, place, args.count).await;
            sidecar.hold().await?;
            self.holding.fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        let all = futures::stream::iter(all).enumerate().map(Ok);
        all.try_for_each_concurrent(STARTING_MAX, hold).await
    }

    async fn report(&self) -> anyhow::Result<()> {
        let mut delay_max = Duration::ZERO;
        for round in 1_u64.. {
            let due = BootClock.now() + LOOK_EVERY;
            // A task of its own waits in the same queue as those of the sidecars.
            tokio::spawn(tokio::time::sleep(LOOK_EVERY)).await?;
            delay_max = delay_max.max(BootClock.now().since(due));
            if round % 4 == 0 {
                println!("{}", serde_json::to_string(&self.seen(delay_max))?);
            }
        }
        Ok(())
    }

    fn seen(&self, delay_max: Duration) -> Seen {
        let metrics = parse(&self.metrics.registry().encode_text());
        let all = self.all.get().into_iter().flatten();
        Seen {
            attached: self.attached.load(Ordering::Relaxed),
            holding: self.holding.load(Ordering::Relaxed),
            lost: all.filter(|it| it.has_lost_session()).count(),
            jeopardies: metrics.get(JEOPARDIES).copied().unwrap_or(0.0),
            delay_max,
        }
    }
}

fn credentials(paths: &[PathBuf]) -> anyhow::Result<Credentials> {
    let [chain, key, authorities] = paths else {
        anyhow::bail!("certificate, key and authorities are needed");
    };
    let own = Some((chain.clone(), key.clone()));
    let authorities = authorities.clone();
    Ok(Credentials::load(&CredentialFiles {
        certificate_and_key: own,
        authorities,
    })?)
}
