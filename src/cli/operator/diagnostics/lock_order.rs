//! `sidelock lock-order`.

use serde::Deserialize;

use super::report::Report;
use crate::cli::exit::CommandResult;
use crate::cli::layout::Row;
use crate::cli::operator::lock_requests::RequestArgs;
use crate::cli::print;

/// Show in which order locks are taken, and which orders conflict
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Deserialize)]
struct OrderItem {
    before: String,
    after: String,
    count: u64,
    inverted: bool,
    violated_policy: Option<String>,
    sample: OrderSample,
}

#[derive(Deserialize)]
struct OrderSample {
    held: String,
    taken: String,
    owner: String,
    identity: String,
}

pub async fn run(args: Args) -> CommandResult {
    let report = Report::fetch(&args.request.client().await?, "/v1/lock-order").await?;
    if let Some(missed) = report.0["missed"].as_u64() {
        print::note(&format!(
            "the list is incomplete: the cluster had no room for {missed} observed orders"
        ));
    }
    match args.request.prints_json() {
        true => print::json(&report.0),
        false => report.print_table(order_row, "no owner has held locks of two classes"),
    }
}

fn order_row(item: OrderItem) -> Row {
    let OrderSample {
        held,
        taken,
        owner,
        identity,
    } = item.sample;
    vec![
        ("BEFORE", item.before),
        ("AFTER", item.after),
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
