//! `sidelock lock-order`.

use super::report::{Report, fetch};
use crate::admin_client::parse;
use crate::cli::exit::CommandResult;
use crate::cli::layout::Row;
use crate::cli::operator::lock_requests::RequestArgs;
use crate::cli::print;
use crate::views::lock_order::{LockOrderBody, OrderEdgeBody, OrderSampleBody};

/// Show in which order locks are taken, and which orders conflict
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    request: RequestArgs,
}

pub async fn run(args: Args) -> CommandResult {
    let body = fetch(&args.request.client().await?, "/v1/lock-order").await?;
    let report: Report = parse(&body)?;
    if let Some(missed) = parse::<LockOrderBody>(&body)?.missed {
        print::note(&format!(
            "the list is incomplete: the cluster had no room for {missed} observed orders"
        ));
    }
    match args.request.prints_json() {
        true => print::json(&report),
        false => report.print_table(order_row, "no owner has held locks of two classes"),
    }
}

fn order_row(item: OrderEdgeBody) -> Row {
    let OrderSampleBody {
        held,
        taken,
        owner,
        identity,
        ..
    } = item.sample;
    vec![
        ("BEFORE", item.before.to_owned()),
        ("AFTER", item.after.to_owned()),
        ("COUNT", item.count.to_string()),
        (
            "INVERTED",
            if item.inverted { "yes" } else { "no" }.to_owned(),
        ),
        ("AGAINST POLICY", print::optional(item.violated_policy)),
        (
            "FIRST SEEN",
            format!("{owner} on {identity} held {held} and took {taken}"),
        ),
    ]
}
