//! `sidelock locks close` and `open`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::core_endpoint::CoreEndpoint;
use super::routing::targets::{ClusterChoice, Targets, note_other_clusters};
use crate::admin_client::{Client, encode_path_segment, parse};
use crate::cli::exit::{CommandResult, Failure, OK};
use crate::cli::layout;
use crate::cli::print;
use crate::config::duration;
use crate::http::closure_bodies::CloseBody;
use crate::platform::clock::{BootClock, Clock};
use crate::table::duration::millis_u32;
use crate::table::views::locks::PAGE_MAX;
use crate::views::locks::LockList;

/// How often `close` looks whether locks are still held.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often it counts them for the operator.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct CloseArgs {
    /// Start of the lock names
    prefix: String,
    /// Reason, which is shown to callers whose claims are refused. Up to 512 bytes
    #[arg(long)]
    reason: String,
    /// How long current holders may keep their locks, up to 24h
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration::parse)]
    grace: Duration,
    /// Take the locks away when --grace has passed. Without this option, the command waits until the holders release them
    #[arg(long)]
    revoke: bool,
    /// With --revoke, free the locks as soon as --grace has passed, without waiting for their leases to expire. Holders may
    /// still be working
    #[arg(long, requires = "revoke")]
    force: bool,
    /// Only show who holds how many of the locks
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    clusters: ClusterChoice,
    #[command(flatten)]
    core: CoreEndpoint,
}

#[derive(Debug, clap::Args)]
pub struct OpenArgs {
    /// The closed prefix
    prefix: String,
    #[command(flatten)]
    clusters: ClusterChoice,
    #[command(flatten)]
    core: CoreEndpoint,
}

pub async fn close(args: CloseArgs) -> CommandResult {
    print::warn_of_prefix(&args.prefix);
    let only = args.clusters.only_cluster.as_deref();
    let targets = Targets::for_changes(&args.core.client()?, only).await?;
    let prefix = &args.prefix;
    if args.dry_run {
        return print_holders(&targets, prefix).await;
    }
    let body = CloseBody {
        prefix: Some(prefix.clone()),
        reason: Some(args.reason),
        grace_ms: Some(millis_u32(args.grace)),
        revoke: Some(args.revoke),
        force: Some(args.force),
    };
    let close = async |node: Client| Ok(node.post("/v1/closures", &body).await?);
    targets.covered.change_all(close).await?;
    let mut names = Vec::new();
    let wait = async |node| wait_until_free(&node, prefix).await;
    for (name, result) in targets.covered.ask_all(wait).await {
        if let Err(Failure { exit_code, message }) = result {
            let text =
                format!("{prefix} is closed, but cluster {name} may still have holders: {message}");
            return Err(Failure::new(exit_code, text));
        }
        names.push(name);
    }
    let place = match targets.is_fleet() {
        true => format!(" in {}", names.join(", ")),
        false => String::new(),
    };
    print::line(&format!("{prefix}: closed, and nobody holds a lock{place}"))
}

async fn wait_until_free(node: &Client, prefix: &str) -> Result<(), Failure> {
    let mut reported_at = BootClock.now();
    loop {
        let is_due = BootClock.now().since(reported_at) >= PROGRESS_INTERVAL;
        let held = count_held(node, prefix, if is_due { u64::MAX } else { 1 }).await?;
        if held.locks == 0 {
            return Ok(());
        }
        if is_due {
            print::note(&format!("locks that are still held: {}", held.locks));
            reported_at = BootClock.now();
        }
        tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
    }
}

async fn print_holders(targets: &Targets, prefix: &str) -> CommandResult {
    let count = async |node| count_held(&node, prefix, u64::MAX).await;
    let (mut locks, mut rows) = (0, Vec::new());
    for (cluster, held) in targets.covered.ask_all(count).await {
        let held = held?;
        locks += held.locks;
        let cluster = if targets.is_fleet() { &cluster } else { "" };
        rows.extend(held.by_sidecar.into_iter().map(|(sidecar, count)| {
            vec![
                ("SIDECAR", sidecar),
                ("HOLDS", count.to_string()),
                ("CLUSTER", cluster.to_owned()),
            ]
        }));
    }
    if !rows.is_empty() {
        layout::print_fitted(&rows)?;
    }
    print::line(&format!(
        "{prefix}: nothing was changed. Locks that are held: {locks}"
    ))
}

#[derive(Default)]
struct HeldLocks {
    locks: u64,
    /// A lock can have several holders.
    by_sidecar: BTreeMap<String, u64>,
}

/// Stops once it has found `enough` locks.
async fn count_held(node: &Client, prefix: &str, enough: u64) -> Result<HeldLocks, Failure> {
    let (prefix, limit) = (encode_path_segment(prefix), enough.min(PAGE_MAX as u64));
    let first =
        format!("/v1/locks?prefix={prefix}&state=held&limit={limit}&consistency=linearizable");
    let (mut path, mut held) = (first.clone(), HeldLocks::default());
    loop {
        let page = node.get(&path).await?;
        let page: LockList = parse(&page)?;
        held.locks += page.items.len() as u64;
        for holder in page.items.iter().flat_map(|lock| &lock.holders) {
            let sidecar = holder.identity.to_owned();
            *held.by_sidecar.entry(sidecar).or_default() += 1;
        }
        // A node looks at only so many locks for one page, so a page can be empty.
        match page.next_cursor.filter(|_| held.locks < enough) {
            Some(next) => path = format!("{first}&cursor={}", encode_path_segment(next)),
            None => return Ok(held),
        }
    }
}

pub async fn open(args: OpenArgs) -> CommandResult {
    print::warn_of_prefix(&args.prefix);
    let (node, only) = (args.core.client()?, args.clusters.only_cluster.as_deref());
    let path = format!("/v1/closures/{}", encode_path_segment(&args.prefix));
    if args.prefix.is_empty() && only.is_none() {
        node.delete(&path).await?;
        note_other_clusters(&node, "each restore has a quarantine of its own").await;
    } else {
        let targets = Targets::for_changes(&node, only).await?;
        targets.covered.delete(&path).await?;
    }
    Ok(OK)
}
