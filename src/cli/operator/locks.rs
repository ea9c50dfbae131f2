//! `sidelock locks`: lists, explains, breaks and verifies locks.

use std::num::NonZeroUsize;

use super::closures::{CloseArgs, OpenArgs, close, open};
use super::lock_requests::{GetLockArgs, RequestArgs, fetch_list};
use super::why;
use crate::admin_client::staleness::Staleness;
use crate::admin_client::{encode_path_segment, parse, parse_all};
use crate::cli::exit::{CommandResult, FAILED, OK};
use crate::cli::print;
use crate::http::json_object::WholeNumber;
use crate::http::locks::action_bodies::{
    BreakRequestBody, BreakResultBody, VerifyRequestBody, VerifyResultBody,
};
use crate::views::claim_name::party_name;
use crate::views::lease::describe_lease;
use crate::views::locks::{HolderBody, LockBody};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the locks that are held or waited for
    List(ListLocksArgs),
    /// Show the holders and the wait queue of a lock
    Get(GetLockArgs),
    /// Explain a lock: who holds it, who waits for whom, and what happened last
    Why(GetLockArgs),
    /// Take a lock away from its holders
    Break(BreakLockArgs),
    /// Check whether a fencing token is current (exit code 0) or outdated (1)
    Verify(VerifyTokenArgs),
    /// Close all locks under a name prefix for maintenance, and wait until nobody holds them
    Close(CloseArgs),
    /// Open a closed prefix again
    Open(OpenArgs),
}

#[derive(Debug, clap::Args)]
pub struct ListLocksArgs {
    #[command(flatten)]
    request: RequestArgs,
    /// List only names that start with this text
    #[arg(long, default_value = "")]
    prefix: String,
    /// List only locks in this state: held, contended or closed
    #[arg(long)]
    state: Option<String>,
    /// Maximum number of locks to list
    #[arg(long, default_value = "1000")]
    limit: NonZeroUsize,
}

#[derive(Debug, clap::Args)]
pub struct BreakLockArgs {
    #[command(flatten)]
    request: RequestArgs,
    /// Name of the lock
    name: String,
    /// Reason, which the history of the lock keeps. Up to 512 bytes
    #[arg(long)]
    reason: String,
    /// Free the lock at once. The old holder may still be working, and only the fencing token protects your data from it
    #[arg(long)]
    force: bool,
}

#[derive(Debug, clap::Args)]
pub struct VerifyTokenArgs {
    #[command(flatten)]
    request: RequestArgs,
    /// Name of the lock
    name: String,
    /// Fencing token of a claim
    token: u64,
}

pub async fn run(command: Command) -> CommandResult {
    match command {
        Command::List(args) => list(args).await,
        Command::Get(args) => get(args).await,
        Command::Why(args) => why::run(args).await,
        Command::Break(args) => break_lock(args).await,
        Command::Verify(args) => verify_token(args).await,
        Command::Close(args) => close(args).await,
        Command::Open(args) => open(args).await,
    }
}

async fn list(args: ListLocksArgs) -> CommandResult {
    print::warn_of_prefix(&args.prefix);
    let mut query = format!("prefix={}", encode_path_segment(&args.prefix));
    if let Some(state) = &args.state {
        query.push_str(&format!("&state={}", encode_path_segment(state)));
    }
    let client = args.request.client().await?;
    let list = fetch_list(&client, "/v1/locks", &query, args.limit.get()).await?;
    if args.request.prints_json() {
        return print::json(&list);
    }
    let rows = parse_all(&list.items)?.iter().map(lock_row).collect();
    print::table(
        &[
            "NAME", "STATE", "HOLDER", "TOKEN", "SIDECAR", "WAITERS", "WHO",
        ],
        rows,
        match list.missing_clusters.is_empty() {
            true => "no locks in use",
            false => "no locks in use in the clusters that have answered",
        },
    )
}

/// Shows a lock on one line: the first holder, and the number of further ones.
fn lock_row(lock: &LockBody) -> Vec<String> {
    let holder = lock.holders.first();
    let more = match lock.holder_count {
        0 | 1 => String::new(),
        count => format!(" +{}", count - 1),
    };
    vec![
        lock.name.to_owned(),
        lock.state.to_owned(),
        print::optional(holder.map(|it| it.claim_id)) + &more,
        print::optional(holder.map(|it| it.token)),
        print::optional(holder.map(|it| it.identity)),
        lock.queue_length.to_string(),
        holder.map(describe_holder).unwrap_or_default(),
    ]
}

/// As in `nightly of billing; durable, expires in 22 min`.
fn describe_holder(holder: &HolderBody) -> String {
    let app = holder.app.unwrap_or_default();
    let name = party_name(holder.owner, app.service, app.program, holder.claim_id);
    let lease = describe_lease(holder.durable, holder.expires_in_ms);
    Vec::from_iter(name.into_iter().chain(lease)).join("; ")
}

async fn get(args: GetLockArgs) -> CommandResult {
    let client = args.request.client().await?;
    let path = format!("/v1/locks/{}", encode_path_segment(&args.name));
    let answer = client.get(&path).await?;
    let lock: LockBody = parse(&answer)?;
    if let Some(staleness) = Staleness::unless_current(lock.consistency, lock.age_ms) {
        print::note(&staleness.describe());
    }
    if args.request.prints_json() {
        return print::json(&answer);
    }
    print::line(&format!(
        "{}: {}, {} waiting",
        lock.name, lock.state, lock.queue_length
    ))?;
    let (shown, holders) = (lock.holders.len(), lock.holder_count as usize);
    if holders > shown {
        print::note(&format!("these are the first {shown} of {holders} holders"));
    }
    let row = |cells: [&str; 6]| Vec::from(cells.map(str::to_owned));
    let holders = lock.holders.iter().map(|it| {
        let token = it.token.to_string();
        row(["holds", it.claim_id, it.mode, &token, it.owner, it.identity])
    });
    let queue = lock.queue.iter();
    let queue = queue.map(|it| row(["waits", it.claim_id, it.mode, "", it.owner, it.identity]));
    let rows: Vec<_> = holders.chain(queue).collect();
    if rows.is_empty() {
        return Ok(OK);
    }
    print::table(
        &["", "CLAIM", "MODE", "TOKEN", "OWNER", "SIDECAR"],
        rows,
        "",
    )?;
    for holder in &lock.holders {
        if let Some(lease) = describe_lease(holder.durable, holder.expires_in_ms) {
            print::line(&print::sanitize(&format!("{} is {lease}", holder.claim_id)))?;
        }
    }
    why::print_published(lock.holders.iter())
}

async fn break_lock(args: BreakLockArgs) -> CommandResult {
    let client = args.request.client().await?;
    let path = format!("/v1/locks/{}/break", encode_path_segment(&args.name));
    let body = BreakRequestBody {
        reason: Some(args.reason),
        force: Some(args.force),
    };
    let answer = client.post(&path, &body).await?;
    if args.request.prints_json() {
        return print::json(&answer);
    }
    let result: BreakResultBody = parse(&answer)?;
    let advice = match result.outcome == "asked" {
        true => "; --force frees it at once, even if the holder still works",
        false => "",
    };
    print::line(&format!(
        "{}: {}; {}{advice}",
        args.name, result.outcome, result.detail
    ))
}

async fn verify_token(args: VerifyTokenArgs) -> CommandResult {
    let client = args.request.client().await?;
    let path = format!("/v1/locks/{}/verify", encode_path_segment(&args.name));
    let body = VerifyRequestBody {
        token: Some(WholeNumber(args.token)),
    };
    let answer = client.post(&path, &body).await?;
    let check: VerifyResultBody = parse(&answer)?;
    if args.request.prints_json() {
        print::json(&answer)?;
    } else {
        let current = match check.current {
            true => "current",
            false => "outdated",
        };
        let held = match check.held {
            true => "held",
            false => "not held",
        };
        let newest = match check.newest {
            None => "no token known".to_owned(),
            Some(newest) => format!("newest token {newest}"),
        };
        print::line(&format!(
            "{} token {}: {current}, {held}; {newest}",
            args.name, args.token
        ))?;
    }
    Ok(match check.current {
        true => OK,
        false => FAILED,
    })
}
