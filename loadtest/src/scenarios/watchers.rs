//! The share of its rate that a hot lock keeps while event streams follow it.

use anyhow::ensure;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::bench::{Bench, Case, number};
use super::hot_lock::{Entrant, entrants, new_lock, patient, sidelock_rows};
use super::options::{ClaimKind, or_default};
use crate::measure::plan::{Locks, Plan};
use crate::peers::sidelock::Pod;

const STREAMS: usize = 200;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let [row, _] = sidelock_rows(bench);
    for entrant in entrants(bench, &[row]).await? {
        for waiters in or_default(&bench.options.waiters, &[200]) {
            for round in 0..bench.rounds {
                compare(bench, &entrant, waiters, round).await?;
            }
        }
    }
    Ok(())
}

async fn compare(
    bench: &mut Bench,
    entrant: &Entrant,
    waiters: usize,
    round: usize,
) -> anyhow::Result<()> {
    let mut unwatched_rate = None;
    for count in [0, STREAMS] {
        let lock = new_lock();
        let mut streams = JoinSet::new();
        for pod in entrant.pods().iter().cycle().take(count) {
            let mut stream = open_stream(pod, &lock).await?;
            streams
                .spawn(async move { tokio::io::copy(&mut stream, &mut tokio::io::sink()).await });
        }
        let case = Case::new(
            "watchers",
            format!("{waiters} waiters, {count} streams"),
            number(count),
        );
        let plan = Plan {
            locks: Locks::Named(vec![lock]),
            ..patient(waiters, bench.options.measured_or(2_000))
        };
        let (_, mut run) = entrant
            .measure(bench, (&case, round), ClaimKind::Session, &plan)
            .await?;
        ensure!(
            streams.try_join_next().is_none(),
            "a sidecar closed an event stream"
        );
        let rate = run.figures["pairs_per_s"];
        let share = rate / *unwatched_rate.get_or_insert(rate);
        run.figures.insert("share_kept".to_owned(), share);
        bench.record(run)?;
    }
    Ok(())
}

async fn open_stream(pod: &Pod, lock: &str) -> anyhow::Result<TcpStream> {
    let host = pod.url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(host).await?;
    let request = format!(
        "GET /v1/locks/{lock}/events HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    ensure!(
        &status == b"HTTP/1.1 200",
        "event stream refused: {}",
        status.escape_ascii()
    );
    Ok(stream)
}
