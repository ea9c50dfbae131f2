//! `sidelock sessions`.

use super::report::Report;
use crate::cli::exit::CommandResult;
use crate::cli::layout::Row;
use crate::cli::operator::lock_requests::RequestArgs;
use crate::cli::print;

/// List the sidecars, and how many claims each has
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(serde::Deserialize)]
struct SessionItem {
    session: u64,
    identity: String,
    ttl_ms: u64,
    claims: u64,
    waiting: u64,
    delegations: u64,
    sidecar_version: Option<String>,
}

pub async fn run(args: Args) -> CommandResult {
    let report = Report::fetch(&args.request.client().await?, "/v1/sessions").await?;
    match args.request.prints_json() {
        true => print::json(&report.0),
        false => report.print_table(session_row, "no sessions"),
    }
}

fn session_row(item: SessionItem) -> Row {
    vec![
        ("SIDECAR", item.identity),
        ("SESSION", item.session.to_string()),
        ("TTL", print::format_millis(Some(item.ttl_ms))),
        ("CLAIMS", item.claims.to_string()),
        ("WAITING", item.waiting.to_string()),
        ("DELEGATIONS", item.delegations.to_string()),
        ("VERSION", item.sidecar_version.unwrap_or("-".into())),
    ]
}
