//! `sidelock history`: who held which lock, when, and why it ended.

use std::time::Duration;

use super::history_reader::{HistoryReader, HistorySelection};
use super::lock_requests::RequestArgs;
use crate::admin_client::{Page, parse};
use crate::cli::exit::{CommandResult, OK};
use crate::cli::print;
use crate::config::duration;
use crate::views::claim_name::claim_name;
use crate::views::history::{HistoryItemBody, HistoryLock};

/// How often `--follow` asks for new records.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// Show who held which lock, when, and why each claim ended
#[derive(Debug, clap::Args)]
#[command(after_help = duration::HELP)]
pub struct Args {
    #[command(flatten)]
    request: RequestArgs,
    /// Name of a lock, or a prefix that ends with `/`. Default: all locks that you may read
    name: Option<String>,
    /// Show only records newer than this, such as 1h. Records of unknown age are shown, too
    #[arg(long, value_name = "TIME", value_parser = duration::parse_history_age)]
    since: Option<Duration>,
    /// In a fleet, show only the history of this cluster
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Keep printing new records. With --json, each record is a line
    #[arg(short, long)]
    follow: bool,
}

pub async fn run(args: Args) -> CommandResult {
    let follows = args.follow;
    tokio::select! {
        result = print_history(args) => result,
        () = print::reader_gone(), if follows => Ok(OK),
    }
}

async fn print_history(args: Args) -> CommandResult {
    print::warn_of_prefix(args.name.as_deref().unwrap_or_default());
    let selection = HistorySelection {
        name: args.name,
        since: args.since,
        cluster: args.cluster,
        follows: args.follow,
    };
    let mut reader = HistoryReader::new(args.request.client().await?, selection).await?;
    let prints_json = args.request.prints_json();
    let mut list = Page::default();
    let mut is_empty = true;
    loop {
        let page = reader.next_page().await?;
        is_empty &= page.is_empty();
        for record in page {
            match (prints_json, args.follow) {
                (true, false) => list.items.push(record),
                (true, true) => _ = print::line(&record.to_string())?,
                (false, _) => _ = print::line(&record_line(&parse(&record)?))?,
            }
        }
        if reader.has_more() {
            continue;
        }
        if !args.follow {
            break;
        }
        tokio::time::sleep(FOLLOW_INTERVAL).await;
    }
    if prints_json {
        list.missing_clusters = reader.missing;
        return print::json(&list);
    }
    if is_empty {
        print::note("no records");
    }
    Ok(OK)
}

pub(super) fn time_text(item: &HistoryItemBody) -> String {
    match &item.time {
        Some(time) => time.replacen('T', " ", 1),
        None => "(time unknown)".to_owned(),
    }
}

/// A record for people: when, what, which locks, who, and the details.
pub(super) fn record_line(item: &HistoryItemBody) -> String {
    let (time, app) = (time_text(item), item.app.unwrap_or_default());
    let lock = |lock: &HistoryLock| match lock.token {
        Some(token) => format!("{} (token {token})", lock.name),
        None => lock.name.to_owned(),
    };
    let locks: Vec<String> = item.locks.iter().map(lock).collect();
    let labelled = |label: &str, text: &str| match text {
        "" => String::new(),
        text => format!("{label} {text}"),
    };
    let details = [
        print::optional(item.cause),
        labelled("waited", &print::format_millis(item.waited_ms)),
        labelled("held", &print::format_millis(item.held_ms)),
        item.note.to_owned(),
        app.process(),
        labelled("at", app.call_site),
        labelled("trace", item.trace_id),
    ];
    let details = details.into_iter().filter(|detail| !detail.is_empty());
    let details: Vec<String> = details.collect();
    let line = format!(
        "{time:<24}  {:<11}  {}  {} on {}  {}",
        item.event,
        locks.join(", "),
        claim_name(item.owner, app.service, app.program, item.claim_id),
        item.identity,
        details.join(", ")
    );
    print::sanitize(line.trim_end())
}
