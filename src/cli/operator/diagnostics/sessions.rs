//! `sidelock sessions`.

use super::report::{Report, fetch};
use crate::admin_client::parse;
use crate::cli::exit::CommandResult;
use crate::cli::layout::Row;
use crate::cli::operator::lock_requests::RequestArgs;
use crate::cli::print;
use crate::views::sessions::{SessionBody, SessionList};

/// List the sidecars, and how many claims each has
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    request: RequestArgs,
}

pub async fn run(args: Args) -> CommandResult {
    let body = fetch(&args.request.client().await?, "/v1/sessions").await?;
    let report: Report = parse(&body)?;
    if parse::<SessionList>(&body)?.truncated {
        print::note("the list is incomplete: there is more than one response can hold");
    }
    match args.request.prints_json() {
        true => print::json(&report),
        false => report.print_table(session_row, "no sessions"),
    }
}

fn session_row(item: SessionBody) -> Row {
    vec![
        ("SIDECAR", item.identity.to_owned()),
        ("SESSION", item.session.to_string()),
        ("TTL", print::format_millis(Some(item.ttl_ms.into()))),
        ("CLAIMS", item.claims.to_string()),
        ("WAITING", item.waiting.to_string()),
        ("DELEGATIONS", item.delegations.to_string()),
        ("VERSION", item.sidecar_version.unwrap_or("-").to_owned()),
    ]
}
