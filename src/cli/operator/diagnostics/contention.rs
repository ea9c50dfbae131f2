//! `sidelock contention`.

use super::report::{Report, fetch};
use crate::admin_client::lock_client::LockClient;
use crate::admin_client::parse;
use crate::cli::exit::{CommandResult, Failure};
use crate::cli::layout::Row;
use crate::cli::operator::lock_requests::RequestArgs;
use crate::cli::print;
use crate::config::limits::{CONTENDED_DEFAULT, CONTENDED_MAX};
use crate::views::contention::ContendedLockBody;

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
    let mut report: Report = parse(&fetch(&client, &path).await?)?;
    report.keep_top(limit, |it| {
        let lock: ContendedLockBody = parse(it).ok()?;
        Some((lock.wait_ms, lock.refused_tries))
    });
    match request.prints_json() {
        true => print::json(&report),
        false => report.print_table(lock_row, &format!("no contention in the last {window}")),
    }
}

fn lock_row(item: ContendedLockBody) -> Row {
    vec![
        ("LOCK", item.lock.to_owned()),
        ("WAITED", print::format_millis(Some(item.wait_ms))),
        ("WAITS", item.waits.to_string()),
        ("LONGEST", print::format_millis(Some(item.wait_max_ms))),
        ("WAITING NOW", item.waiters.to_string()),
        ("REFUSED", item.refused_tries.to_string()),
        ("HOLDS", item.holds.to_string()),
        ("HELD", print::format_millis(Some(item.hold_ms))),
    ]
}
