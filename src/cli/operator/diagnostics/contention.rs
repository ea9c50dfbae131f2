//! `sidelock contention`.

use super::report::Report;
use crate::admin_client::lock_client::LockClient;
use crate::cli::exit::{CommandResult, Failure};
use crate::cli::layout::Row;
use crate::cli::operator::lock_requests::RequestArgs;
use crate::cli::print;
use crate::config::limits::{CONTENDED_DEFAULT, CONTENDED_MAX};

/// List the locks for which claims waited longest
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    request: RequestArgs,
    /// How far to look back
    #[arg(long, default_value = "10m", value_parser = ["1m", "10m", "1h"])]
    window: String,
    /// Count the waits at all sidecars, or only at this one
    #[arg(long, default_value = "cluster", value_parser = ["cluster", "pod"])]
    scope: String,
    /// Maximum number of locks to list, up to 100
    #[arg(long, default_value_t = CONTENDED_DEFAULT,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(CONTENDED_MAX)))]
    limit: u32,
}

#[derive(serde::Deserialize)]
struct ContentionItem {
    lock: String,
    wait_ms: u64,
    waits: u64,
    wait_max_ms: u64,
    waiters: u64,
    holds: u64,
    hold_ms: u64,
    refused_tries: Option<u64>,
}

pub async fn run(args: Args) -> CommandResult {
    let Args {
        request,
        window,
        scope,
        limit,
    } = args;
    let client = request.client().await?;
    if scope == "pod" && matches!(client, LockClient::Node(_)) {
        return Err(Failure::usage("--scope pod needs a sidecar: pass --url"));
    }
    let path = format!("/v1/contention?window={window}&scope={scope}&limit={limit}");
    let mut report = Report::fetch(&client, &path).await?;
    report.keep_top(limit, |it| {
        (it["wait_ms"].as_u64(), it["refused_tries"].as_u64())
    });
    match request.prints_json() {
        true => print::json(&report.0),
        false => report.print_table(lock_row, &format!("no contention in the last {window}")),
    }
}

fn lock_row(item: ContentionItem) -> Row {
    vec![
        ("LOCK", item.lock),
        ("WAITED", print::format_millis(Some(item.wait_ms))),
        ("WAITS", item.waits.to_string()),
        ("LONGEST", print::format_millis(Some(item.wait_max_ms))),
        ("WAITING NOW", item.waiters.to_string()),
        ("REFUSED", print::optional(item.refused_tries)),
        ("HOLDS", item.holds.to_string()),
        ("HELD", print::format_millis(Some(item.hold_ms))),
    ]
}
