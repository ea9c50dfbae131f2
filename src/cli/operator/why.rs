//! `sidelock locks why`: explains one lock.

use super::history::time_text;
use super::lock_requests::GetLockArgs;
use crate::admin_client::encode_path_segment;
use crate::admin_client::staleness::Staleness;
use crate::cli::answers::{
    self, ExplainedHolder, ExplainedWaiter, Explanation, HistoryRecord, LockClaim,
};
use crate::cli::exit::{CommandResult, OK};
use crate::cli::layout::{self, Row};
use crate::cli::print;
use crate::views::claim_name::named_owner;

pub async fn run(args: GetLockArgs) -> CommandResult {
    let client = args.request.client().await?;
    let path = format!("/v1/locks/{}/why", encode_path_segment(&args.name));
    let lock = client.get(&path).await?;
    if args.request.prints_json() {
        return print::json(&lock);
    }
    let lock: Explanation = answers::parse(&lock)?;
    print_explanation(&lock)?;
    match Staleness::unless_current(&lock.consistency, lock.age_ms) {
        Some(staleness) => print::line(&format!("\n{}", print::sanitize(&staleness.describe()))),
        None => Ok(OK),
    }
}

/// Prints the body of a response: why the lock is in its state, its holders and waiters, and its last events.
pub(super) fn print_explanation(lock: &Explanation) -> CommandResult {
    let why = format!("{}: {}", lock.name, lock.why);
    layout::print_wrapped("", &why)?;
    print_section(&lock.holders, holder_row)?;
    print_published(lock.holders.iter().map(|it| &it.claim))?;
    print_section(&lock.queue, waiter_row)?;
    print_section(&lock.history, history_row)
}

/// Prints the value and the metadata of each holder that has any.
pub(super) fn print_published<'a>(holders: impl Iterator<Item = &'a LockClaim>) -> CommandResult {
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
fn claim_cells(claim: &LockClaim, role: &'static str) -> Row {
    vec![
        (
            "OWNER",
            named_owner(&claim.owner, &claim.claim_id).to_owned(),
        ),
        ("SERVICE", claim.app.service.clone()),
        (role, claim.claim_id.clone()),
        ("SIDECAR", claim.identity.clone()),
        ("PROCESS", claim.app.process()),
        ("THREAD", claim.app.thread.clone()),
        ("CALL SITE", claim.app.call_site.clone()),
        ("MODE", claim.mode.clone()),
    ]
}

fn holder_row(holder: &ExplainedHolder) -> Row {
    let user = holder.user.as_ref().map(|user| &user.claim_id);
    let note = match (holder.delegated, user) {
        (true, Some(user)) => format!("delegated, used by {user}"),
        (true, None) => "delegated, unused".to_owned(),
        _ if holder.breaking => "asked to release it".to_owned(),
        _ => String::new(),
    };
    let mut row = claim_cells(&holder.claim, "HOLDER");
    row.extend([
        ("TOKEN", print::optional(holder.claim.token)),
        ("HELD", print::format_millis(Some(holder.held_ms))),
        ("NOTE", note),
    ]);
    row
}

fn waiter_row(waiter: &ExplainedWaiter) -> Row {
    let mut row = claim_cells(&waiter.claim, "WAITER");
    row.extend([
        ("POSITION", waiter.position.to_string()),
        ("WHY", waiter.why.clone()),
    ]);
    row
}

fn history_row(record: &HistoryRecord) -> Row {
    vec![
        ("TIME", time_text(record)),
        ("REVISION", record.revision.to_string()),
        ("EVENT", record.event.clone()),
        ("CAUSE", record.cause.clone()),
        (
            "OWNER",
            named_owner(&record.owner, &record.claim_id).to_owned(),
        ),
        ("SERVICE", record.app.service.clone()),
        ("CLAIM", record.claim_id.clone()),
        ("SIDECAR", record.identity.clone()),
        ("WAITED", print::format_millis(record.waited_ms)),
        ("HELD", print::format_millis(record.held_ms)),
        ("NOTE", record.note.clone()),
    ]
}
