//! `sidelock locks why`: explains one lock.

use super::history::time_text;
use super::lock_requests::GetLockArgs;
use crate::admin_client::staleness::Staleness;
use crate::admin_client::{encode_path_segment, parse};
use crate::cli::exit::{CommandResult, OK};
use crate::cli::layout::{self, Row};
use crate::cli::print;
use crate::views::app::AppBody;
use crate::views::claim_name::named_owner;
use crate::views::explanation::{
    HolderExplanationBody, LockExplanationBody, WaiterExplanationBody,
};
use crate::views::history::HistoryItemBody;
use crate::views::locks::HolderBody;

pub async fn run(args: GetLockArgs) -> CommandResult {
    let client = args.request.client().await?;
    let path = format!("/v1/locks/{}/why", encode_path_segment(&args.name));
    let lock = client.get(&path).await?;
    if args.request.prints_json() {
        return print::json(&lock);
    }
    let lock: LockExplanationBody = parse(&lock)?;
    print_explanation(&lock)?;
    match Staleness::unless_current(lock.freshness.consistency, lock.freshness.age_ms) {
        Some(staleness) => print::line(&format!("\n{}", print::sanitize(&staleness.describe()))),
        None => Ok(OK),
    }
}

/// Prints the body of a response: why the lock is in its state, its holders and waiters, and its last events.
pub(super) fn print_explanation(lock: &LockExplanationBody) -> CommandResult {
    let why = format!("{}: {}", lock.name, lock.why);
    layout::print_wrapped("", &why)?;
    print_section(&lock.holders, holder_row)?;
    print_published(lock.holders.iter().map(|it| &it.holder))?;
    print_section(&lock.queue, waiter_row)?;
    print_section(&lock.history, history_row)
}

/// Prints the value and the metadata of each holder that has any.
pub(super) fn print_published<'a>(
    holders: impl Iterator<Item = &'a HolderBody<'a>>,
) -> CommandResult {
    for holder in holders.filter(|it| it.value.is_some() || !it.metadata.is_empty()) {
        print::line("")?;
        print::line(&format!("{} publishes", holder.claim_id))?;
        let value = holder.value.iter().map(|it| format!("  value: {it}"));
        let metadata = holder.metadata.iter();
        for line in value.chain(metadata.map(|(key, it)| format!("  metadata: {key}={it}"))) {
            print::line(&print::sanitize(&line))?;
        }
    }
    Ok(OK)
}

/// Prints a table after an empty line, or nothing if there are no rows.
fn print_section<T>(items: &[T], row: fn(&T) -> Row) -> CommandResult {
    if !items.is_empty() {
        print::line("")?;
    }
    layout::print_fitted(&items.iter().map(row).collect::<Vec<_>>())
}

/// Who is behind a claim. `role` is the heading of the claim id.
fn claim_cells(
    role: &'static str,
    [claim_id, owner, identity, mode]: [&str; 4],
    app: Option<AppBody>,
) -> Row {
    let app = app.unwrap_or_default();
    vec![
        ("OWNER", named_owner(owner, claim_id).to_owned()),
        ("SERVICE", app.service.to_owned()),
        (role, claim_id.to_owned()),
        ("SIDECAR", identity.to_owned()),
        ("PROCESS", app.process()),
        ("THREAD", app.thread.to_owned()),
        ("CALL SITE", app.call_site.to_owned()),
        ("MODE", mode.to_owned()),
    ]
}

fn holder_row(holder: &HolderExplanationBody) -> Row {
    let user = holder.user.as_ref().map(|user| user.claim_id);
    let note = match (holder.holder.delegated, user) {
        (true, Some(user)) => format!("delegated, used by {user}"),
        (true, None) => "delegated".to_owned(),
        _ if holder.holder.breaking => "asked to release it".to_owned(),
        _ => String::new(),
    };
    let claim = &holder.holder;
    let names = [claim.claim_id, claim.owner, claim.identity, claim.mode];
    let mut row = claim_cells("HOLDER", names, claim.app);
    row.extend([
        ("TOKEN", claim.token.to_string()),
        ("HELD", print::format_millis(Some(holder.held_ms))),
        ("NOTE", note),
    ]);
    row
}

fn waiter_row(waiter: &WaiterExplanationBody) -> Row {
    let claim = &waiter.waiter;
    let names = [claim.claim_id, claim.owner, claim.identity, claim.mode];
    let mut row = claim_cells("WAITER", names, claim.app);
    let is_standby = claim.app.is_some_and(|app| app.candidate);
    let role = if is_standby { "standby: " } else { "" };
    row.extend([
        ("POSITION", waiter.position.to_string()),
        ("WHY", format!("{role}{}", waiter.why)),
    ]);
    row
}

fn history_row(record: &HistoryItemBody) -> Row {
    vec![
        ("TIME", time_text(record)),
        ("REVISION", record.revision.to_string()),
        ("EVENT", record.event.to_owned()),
        ("CAUSE", print::optional(record.cause)),
        (
            "OWNER",
            named_owner(record.owner, record.claim_id).to_owned(),
        ),
        ("SERVICE", print::optional(record.app.map(|it| it.service))),
        ("CLAIM", record.claim_id.to_owned()),
        ("SIDECAR", record.identity.to_owned()),
        ("WAITED", print::format_millis(record.waited_ms)),
        ("HELD", print::format_millis(record.held_ms)),
        ("NOTE", record.note.to_owned()),
    ]
}
