//! `sidelock replay`: plays the log of a backup, on stdout or as a web page.

use std::path::PathBuf;
use std::pin::pin;

use clap::builder::BoolishValueParser;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::history::record_line;
use super::routing::coverage::note_other_backups;
use super::why::print_explanation;
use crate::admin_client::encode_path_segment;
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::page_args::PageArgs;
use crate::cli::print;
use crate::cli::server::listeners;
use crate::cli::server::shutdown::ShutdownSignals;
use crate::config::address::ListenAddress;
use crate::core::auth::access::Rights;
use crate::core::backup::replay::{MoveError, Replay, Target};
use crate::core::backup::replayed_table::ReplayedTable;
use crate::core::reads::execute::{TableSource, execute};
use crate::core::reads::failure::ReadFailure;
use crate::core::replay_server;
use crate::queries::ListedQuery;
use crate::queries::explanation::ExplainLock;
use crate::table::fleet::hash_slot::HashSlot;
use crate::table::id::{LockName, Revision};
use crate::table::views::locks::{Consistency, HistoryQuery, HistoryView, ListQuery, PAGE_MAX};
use crate::views::explanation::LockExplanationBody;
use crate::views::history::HistoryItemBody;

/// Replay a backup: show its events, and the locks at any revision
///
/// Needs no cluster. Prints each event, and then the locks that were in use.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A file that `sidelock backup` has written
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Show only this lock
    #[arg(long, value_name = "NAME", value_parser = LockName::parse)]
    lock: Option<LockName>,
    /// Stop at this revision. Default: at the end of the backup
    #[arg(long, value_name = "REVISION")]
    until: Option<u64>,
    /// Print each event and each lock as a line of JSON
    #[arg(long, conflicts_with = "http")]
    json: bool,
    /// Instead of printing, serve the web page and a read-only HTTP API at this address, such as localhost:5640
    #[arg(long, value_name = "ADDR")]
    http: Option<ListenAddress>,
    /// Allow an address that other machines can reach. Every client that reaches it can read the whole backup
    #[arg(long, env = "SIDELOCK_INSECURE_PLAINTEXT", value_parser = BoolishValueParser::new())]
    insecure_plaintext: bool,
    #[command(flatten)]
    page: PageArgs,
}

pub async fn run(args: Args) -> CommandResult {
    args.page.install();
    match args.http {
        Some(http) => serve(&args, http).await,
        None => print_log(&args).await,
    }
}

async fn print_log(args: &Args) -> CommandResult {
    let mut table = ReplayedTable::open(&args.file).map_err(Failure::failed)?;
    let until = Revision(args.until.unwrap_or(u64::MAX));
    if until < table.revision() {
        return Err(Failure::usage(format_args!(
            "the log of this backup starts at revision {}: pass a later one",
            table.revision().0
        )));
    }
    let mut shown = Revision(0);
    loop {
        print_events(args, &table, &mut shown, until)?;
        if table.revision() >= until || !table.apply_next().map_err(Failure::failed)? {
            return print_locks(args, &table).await;
        }
    }
}

/// Prints the events after `shown`, and moves `shown` behind them.
fn print_events(
    args: &Args,
    table: &ReplayedTable,
    shown: &mut Revision,
    until: Revision,
) -> Result<(), Failure> {
    let is_requested = |view: &&HistoryView| {
        let mut locks = view.record.locks.iter();
        let lock = args.lock.as_ref();
        view.revision <= until && lock.is_none_or(|name| locks.any(|lock| lock.name == *name))
    };
    while *shown < table.revision() {
        let page = table.history_after(&HistoryQuery {
            shared_prefixes: Vec::new(),
            prefix: args.lock.as_ref().map_or("", LockName::as_str).to_owned(),
            after: *shown,
            limit: PAGE_MAX,
            source: Default::default(),
        });
        *shown = page.up_to;
        for view in page.records.iter().filter(is_requested) {
            let event = HistoryItemBody::from(view);
            print::line(&match args.json {
                true => json!(event).to_string(),
                false => format!("{:>8}  {}", view.revision.0, record_line(&event)),
            })?;
        }
    }
    Ok(())
}

/// Prints the requested lock, or else all locks in use.
async fn print_locks(args: &Args, table: &ReplayedTable) -> CommandResult {
    if !args.json {
        let revision = table.revision().0;
        let part = args.until.filter(|until| *until < revision);
        let part = part.map(|until| format!(" (one change with revision {until})"));
        let part = part.unwrap_or_default();
        print::line(&format!("\nLocks at revision {revision}{part}:"))?;
    }
    note_other_backups(table.table());
    let placement = table.table().placement();
    if let Some(name) = &args.lock
        && let Some(cluster) = placement
            .moved(HashSlot::of(name.as_str()))
            .and_then(|it| it.to)
    {
        print::note(&format!(
            "at this revision, {name} belongs to cluster {cluster}"
        ));
        return Ok(exit::OK);
    }
    match &args.lock {
        Some(name) => print_lock(args, table, name.clone()).await,
        None => print_all_locks(args, table).await,
    }
}

async fn print_all_locks(args: &Args, table: &ReplayedTable) -> CommandResult {
    let mut query = ListQuery {
        prefix: String::new(),
        state: None,
        limit: PAGE_MAX,
        after: None,
    };
    loop {
        let (locks, next) = table.table().list_locks(&query);
        if locks.is_empty() && query.after.is_none() && !args.json {
            return print::line("none is in use");
        }
        for lock in locks {
            print_lock(args, table, lock.name).await?;
        }
        if next.is_none() {
            return Ok(exit::OK);
        }
        query.after = next;
    }
}

async fn print_lock(args: &Args, table: &ReplayedTable, name: LockName) -> CommandResult {
    let (source, query) = (TableSource::Replay(table), ExplainLock::new(name).erase());
    let result = execute(source, &query, &Rights::default(), Consistency::Cached).await;
    if let Err(moved @ ReadFailure::Moved(_)) = result {
        print::note(&moved.to_string());
        return Ok(exit::OK);
    }
    let explanation = result.map_err(Failure::usage)?.0.take::<ExplainLock>();
    let mut lock = LockExplanationBody::new(table.freshness(), &explanation);
    // Its events are printed already.
    lock.history.clear();
    if !args.json {
        print::line("")?;
        return print_explanation(&lock);
    }
    let mut lock = json!(lock);
    if let Some(members) = lock.as_object_mut() {
        members.remove("history");
        members.insert("revision".to_owned(), table.revision().0.into());
    }
    print::line(&lock.to_string())
}

/// Serves until a signal stops it.
async fn serve(args: &Args, http: ListenAddress) -> CommandResult {
    if let Some(address) = http.exposed_address()
        && !args.insecure_plaintext
    {
        return Err(Failure::usage(format_args!(
            "other machines can reach {address}, where they could read the whole backup: listen on localhost, or pass \
             --insecure-plaintext"
        )));
    }
    let mut signals = ShutdownSignals::new()?;
    let listeners = listeners::bind(http).await?;
    let replay = open_replay(args).await?;
    let lock = args.lock.as_ref();
    let fragment = lock.map(|lock| format!("#lock={}", encode_path_segment(lock.as_str())));
    print::line(&format!(
        "{} is shown on http://{}/ui{}",
        args.file.display(),
        listeners[0].0,
        fragment.unwrap_or_default()
    ))?;
    let listeners = listeners.into_iter().map(|(_, listener)| listener);
    let shutdown = CancellationToken::new();
    let serving = replay_server::serve(listeners.collect(), replay, shutdown.clone());
    let mut serving = pin!(serving);
    tokio::select! {
        () = &mut serving => {}
        _ = signals.next() => {
            shutdown.cancel();
            serving.await;
        }
    }
    Ok(exit::OK)
}

/// Reads the backup, and moves to the requested revision.
async fn open_replay(args: &Args) -> Result<Replay, Failure> {
    let (file, until) = (args.file.clone(), args.until);
    let opened = tokio::task::spawn_blocking(move || {
        let replay = Replay::open(&file)?;
        if let Some(until) = until {
            replay.move_to(&Target::Revision(Revision(until)))?;
        }
        Ok::<_, MoveError>(replay)
    });
    let opened = opened.await.expect("reading a backup does not panic");
    opened.map_err(|error| Failure::new(exit::FAILED, error))
}
