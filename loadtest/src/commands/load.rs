//! `lockbench load`: one run against a service that is already running, for profiling.

use std::time::Duration;

use anyhow::bail;
use serde_json::json;

use crate::clients::bulk_claims::claim_many;
use crate::clients::{Protocol, Shape};
use crate::measure::load::{self, Target};
use crate::measure::plan::{Locks, Pace, Plan};
use crate::measure::{fairness, usage};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The system to call
    #[arg(long)]
    peer: Protocol,
    /// URLs of the system, or unix:PATH. Workers are spread over them
    #[arg(long, value_delimiter = ',', required = true)]
    url: Vec<String>,
    /// Workers, each with its own connection and lock
    #[arg(long, default_value_t = 1)]
    workers: usize,
    /// Measured time
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Warm-up time
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Start this many pairs a second, even if earlier ones are late. Latency counts from when a pair was due
    #[arg(long)]
    rate: Option<f64>,
    /// Locks that the workers share, instead of one for each worker
    #[arg(long)]
    lock: Vec<String>,
    /// Percentage of pairs with the worker's own lock. The others use the lock of any worker
    #[arg(long, default_value_t = 100)]
    locality: u8,
    /// Time for which a lock is held
    #[arg(long, default_value_t = 0)]
    hold_ms: u64,
    /// Claim locks as shared, except for this percentage
    #[arg(long, value_name = "WRITERS")]
    shared: Option<u8>,
    /// Claim one permit of a semaphore with this limit
    #[arg(long, value_name = "LIMIT")]
    permits: Option<u32>,
    /// Claim this many locks at once
    #[arg(long, value_name = "COUNT")]
    several: Option<u32>,
    /// Process ids whose processor time is reported, too
    #[arg(long, value_delimiter = ',')]
    pid: Vec<u32>,
    /// Claim this many locks and hold them, instead of pairs (only Sidelock)
    #[arg(long)]
    held: Option<usize>,
    /// Claim and release this many locks three times, so that they are delegated to the sidecar (only Sidelock)
    #[arg(long)]
    keep: Option<usize>,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    if let Some(count) = args.held.or(args.keep) {
        let rounds = if args.keep.is_some() { 3 } else { 0 };
        claim_many(&args.url, args.workers, count, rounds).await?;
        println!("{}", json!({"locks": count, "rounds": rounds}));
        return Ok(());
    }
    let plan = args.plan()?;
    let target = Target {
        protocol: args.peer,
        urls: args.url,
    };
    let me = std::process::id();
    let used = || (usage::cpu_seconds(me), usage::cpu_seconds_of(&args.pid));
    let before = used();
    let outcome = load::run(&target, &plan).await?;
    let after = used();
    let mut line = json!(outcome.figures());
    line["peer"] = json!(format!("{:?}", target.protocol));
    line["workers"] = json!(plan.workers);
    line["refusals"] = json!(outcome.refusals);
    line["error_kinds"] = json!(outcome.errors);
    line["pairs_by_url"] = json!(outcome.by_url);
    // For the whole run, including warm-up and connecting.
    line["client_cpu_s"] = json!(after.0 - before.0);
    line["pids_cpu_s"] = json!(after.1 - before.1);
    if plan.log_grants {
        let grants = outcome
            .grants
            .iter()
            .map(|grant| grant.granted_ns)
            .collect();
        let mut gaps = fairness::gaps(grants);
        gaps.sort_unstable();
        line["gap_p50_ns"] = json!(gaps.get(gaps.len() / 2));
    }
    println!("{line}");
    Ok(())
}

impl Args {
    fn plan(&self) -> anyhow::Result<Plan> {
        let shapes = [
            self.shared.map(|_| Shape::Shared),
            self.permits.map(Shape::Permit),
            self.several.map(Shape::Several),
        ];
        let mut shapes = shapes.into_iter().flatten();
        let shape = shapes.next().unwrap_or(Shape::Exclusive);
        if shapes.next().is_some() {
            bail!("--shared, --permits and --several exclude each other");
        }
        let folder = "bench".to_owned();
        let locks = match (self.lock.is_empty(), self.locality) {
            (false, _) => Locks::Named(self.lock.clone()),
            (true, 100..) => Locks::Own(folder),
            (true, percent) => Locks::Local { folder, percent },
        };
        Ok(Plan {
            workers: self.workers,
            warm_up: Duration::try_from_secs_f64(self.warm_up)?,
            measured: Duration::try_from_secs_f64(self.seconds)?,
            pace: match self.rate {
                None => Pace::Closed,
                Some(per_second) => Pace::Open { per_second },
            },
            locks,
            shape,
            writers_percent: self.shared.unwrap_or(0),
            hold: Duration::from_millis(self.hold_ms),
            limit: None,
            jitter: Duration::ZERO,
            log_grants: !self.lock.is_empty(),
            log_holds: false,
        })
    }
}
