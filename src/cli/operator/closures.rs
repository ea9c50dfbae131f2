//! `sidelock locks close` and `open`.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use super::core_endpoint::CoreEndpoint;
use super::routing::targets::{ClusterChoice, Targets, note_other_clusters};
use crate::cli::answers::{self, Page};
use crate::cli::client::{Client, REQUEST_TIMEOUT, encode_path_segment};
use crate::cli::exit::{CommandResult, Failure, OK};
use crate::cli::print;
use crate::config::duration;
use crate::table::duration::millis;

/// How often `close` looks whether locks are still held.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub struct CloseArgs {
    /// Start of the lock names
    prefix: String,
    /// Reason, for those who are refused. Up to 512 bytes
    #[arg(long)]
    reason: String,
    /// How long holders may stay, up to 24h
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration::parse)]
    grace: Duration,
    /// Take the locks away after that time. Otherwise the command waits until their holders release them
    #[arg(long)]
    revoke: bool,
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
    let body = json!({
        "prefix": prefix,
        "reason": args.reason,
        "grace_ms": millis(args.grace),
        "revoke": args.revoke,
    });
    let close = async |node: &Client| {
        let sent = node.request(Method::POST, "/v1/closures", Some(&body), REQUEST_TIMEOUT);
        sent.await.map_err(Failure::from)
    };
    targets.change(close).await?;
    let mut names = Vec::new();
    let wait = async |node: &Client| wait_until_free(node, prefix).await;
    for (name, result) in targets.ask(wait).await {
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
    let prefix = encode_path_segment(prefix);
    let first = format!("/v1/locks?prefix={prefix}&state=held&limit=1&consistency=linearizable");
    let mut path = first.clone();
    loop {
        let held: Page<Value> = answers::parse(&node.get(&path).await?)?;
        match (held.items.is_empty(), held.next_cursor) {
            (true, None) => return Ok(()),
            // A node looks at only so many locks for one page.
            (true, Some(next)) => path = format!("{first}&cursor={}", encode_path_segment(&next)),
            (false, _) => tokio::time::sleep(CLOSE_POLL_INTERVAL).await,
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
        Targets::for_changes(&node, only)
            .await?
            .delete(&path)
            .await?;
    }
    Ok(OK)
}
