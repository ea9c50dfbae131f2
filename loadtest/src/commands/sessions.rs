//! Simulates idle sidecars. Each process prints the counts as a line of JSON every second.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use serde_json::json;

use sidelock::platform::clock::{BootClock, Clock};
use sidelock::tls::connector::Connector;
use sidelock::tls::credentials::{CredentialFiles, Credentials};

use crate::clients::session::{Counts, PING_EVERY, Session, Way};

/// The number of sessions that are opened at the same time.
const OPENING_MAX: usize = 64;
/// How often deadlines are checked.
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

pub async fn run(args: Args) -> anyhow::Result<()> {
    let counts = Arc::new(Counts::default());
    let way = Way {
        ping: PING_EVERY,
        connector: Connector::new(args.tls.as_deref().map(credentials).transpose()?),
    };
    let opening = futures::stream::iter(0..args.count)
        .map(|number| Session::open(&args.core, number, &way, Arc::clone(&counts)))
        .buffer_unordered(OPENING_MAX);
    let opened = async {
        // The sessions last until the process is stopped.
        let _sessions: Vec<Session> = opening.collect().await;
        std::future::pending::<()>().await;
    };
    let report = async {
        let mut delay_max = Duration::ZERO;
        for round in 1_u64.. {
            let due = BootClock.now() + LOOK_EVERY;
            // A task of its own waits in the same queue as those of the sessions.
            tokio::spawn(tokio::time::sleep(LOOK_EVERY)).await.ok();
            delay_max = delay_max.max(BootClock.now().since(due));
            counts.look();
            if round % 4 == 0 {
                println!("{}", line(&counts, delay_max));
            }
        }
    };
    tokio::join!(opened, report);
    Ok(())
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

/// `delay_max` is the longest time for which this process was late.
fn line(counts: &Counts, delay_max: Duration) -> serde_json::Value {
    json!({
        "attached": counts.attached.load(Ordering::Relaxed),
        "acknowledged": counts.acknowledged.load(Ordering::Relaxed),
        "failed_connects": counts.failed_connects.load(Ordering::Relaxed),
        "lost": counts.lost.load(Ordering::Relaxed),
        "delay_max_ms": delay_max.as_millis(),
        "jeopardies": counts.jeopardies.load(Ordering::Relaxed),
    })
}
