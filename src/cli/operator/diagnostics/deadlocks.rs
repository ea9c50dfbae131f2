//! `sidelock deadlocks`.

use super::report::{Report, fetch};
use crate::admin_client::parse;
use crate::cli::exit::{self, CommandResult};
use crate::cli::layout::print_wrapped;
use crate::cli::operator::lock_requests::RequestArgs;
use crate::cli::print;
use crate::config::limits::{DEADLOCKS_DEFAULT, DEADLOCKS_MAX};
use crate::views::claim_name::claim_name;
use crate::views::waits::{ClaimSummaryBody, DeadlockBody};

/// List recent deadlocks, grouped by cycle
///
/// Shows the newest deadlock of each cycle, with its call sites, and counts how many of the last 1000 deadlocks had the same
/// cycle.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    request: RequestArgs,
    /// Maximum number of cycles to list, up to 100
    #[arg(long, default_value_t = DEADLOCKS_DEFAULT,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(DEADLOCKS_MAX)))]
    limit: u32,
}

pub async fn run(args: Args) -> CommandResult {
    let client = args.request.client().await?;
    let path = format!("/v1/deadlocks?limit={}&group=cycle", args.limit);
    let mut report: Report = parse(&fetch(&client, &path).await?)?;
    report.keep_top(args.limit, |it| parse::<DeadlockBody>(it).ok()?.time);
    if args.request.prints_json() {
        return print::json(&report);
    }
    let cycles = report.items()?;
    if cycles.is_empty() {
        return print::line("no deadlocks");
    }
    for (index, cycle) in cycles.iter().enumerate() {
        if index > 0 {
            print::line("")?;
        }
        print_cycle(&cycle.item, cycle.cluster)?;
    }
    Ok(exit::OK)
}

fn print_cycle(cycle: &DeadlockBody, cluster: Option<&str>) -> CommandResult {
    let count = match cycle.count {
        1 => "1 deadlock".to_owned(),
        count => format!("{count} deadlocks, the last"),
    };
    let time = match &cycle.time {
        Some(time) => time.replacen('T', " ", 1),
        None => format!("revision {}", cycle.revision),
    };
    let place = print::optional(cluster.map(|it| format!(" in cluster {it}")));
    print_wrapped(
        "",
        &format!("{count} at {time}{place}; victim {}", cycle.victim),
    )?;
    for edge in &cycle.edges {
        print_wrapped("  ", edge.lock)?;
        print_claim(
            if edge.held { "held by  " } else { "next for " },
            &edge.blocker,
        )?;
        print_claim("wanted by", &edge.waiter)?;
    }
    match cycle.truncated {
        true => print::line("  and further locks: too many, or not yours to read"),
        false => Ok(exit::OK),
    }
}

fn print_claim(role: &str, claim: &ClaimSummaryBody) -> CommandResult {
    let app = claim.app.unwrap_or_default();
    let name = claim_name(claim.owner, app.service, app.program, claim.claim_id);
    let call_site = match app.call_site {
        "" => String::new(),
        call_site => format!(" at {call_site}"),
    };
    print_wrapped(
        "    ",
        &format!("{role} {name}{call_site} on {}", claim.identity),
    )
}
