//! `sidelock contention`.

use super::report::{Report, fetch};
use crate::admin_client::lock_client::LockClient;
use crate::admin_client::parse;
use crate::cli::exit::{CommandResult, Failure};
use crate::cli::layout::Row;
use crate::cli::operator::lock_requests::RequestArgs;
use crate::cli::print;
use crate::config::limits::{CONTENDED_DEFAULT, CONTENDED_MAX};
use crate::table::duration::millis;
use crate::table::views::contention::TimeWindow;
use crate::views::contention::ContendedLockBody;

/// Below this total, hand-overs are not worth a hint.
const HANDOVER_MS_MIN: u64 = 1_000;

/// List the locks for which claims waited longest
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    request: RequestArgs,
    /// How far to look back
    #[arg(long, default_value = "10m", value_parser = ["1m", "10m", "1h"])]
    window: String,
    /// Count the waits at all sidecars, or only at this one
    #[arg(long, default_value = "cluster", value_parser = ["cluster", "pod"])]
    scope: String,
    /// Maximum number of locks to list, up to 100
    #[arg(long, default_value_t = CONTENDED_DEFAULT,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(CONTENDED_MAX)))]
    limit: u32,
}

pub async fn run(args: Args) -> CommandResult {
    let Args {
        request,
        window,
        scope,
        limit,
    } = args;
    let client = request.client().await?;
    if scope == "pod" && matches!(client, LockClient::Node(_)) {
        return Err(Failure::usage("--scope pod needs a sidecar: pass --url"));
    }
    let path = format!("/v1/contention?window={window}&scope={scope}&limit={limit}");
    let mut report: Report = parse(&fetch(&client, &path).await?)?;
    report.keep_top(limit, |it| {
        let lock: ContendedLockBody = parse(it).ok()?;
        Some((lock.wait_ms, lock.refused_tries))
    });
    if request.prints_json() {
        return print::json(&report);
    }
    let (empty, gap) = describe_coverage(report.covers_ms(), &window, &scope);
    let code = report.print_table(lock_row, &empty)?;
    if let Some(gap) = gap {
        print::note(&gap);
    }
    for hint in report
        .items()?
        .iter()
        .filter_map(|it| grouping_hint(&it.item))
    {
        print::note(&hint);
    }
    Ok(code)
}

/// The line for a report without locks, and a note if the figures do not cover the whole window.
fn describe_coverage(
    covers_ms: Option<u64>,
    window: &str,
    scope: &str,
) -> (String, Option<String>) {
    let window_ms = TimeWindow::parse(window).map(|it| millis(it.length()));
    let (empty, reason) = match covers_ms.filter(|it| Some(*it) < window_ms) {
        None => return (format!("no contention in the last {window}"), None),
        Some(0) if scope != "pod" => (
            "contention is unknown".to_owned(),
            "only the leader counts waits, and none has answered".to_owned(),
        ),
        covered => {
            let time = print::format_millis(covered);
            let start = if scope == "pod" {
                "the sidecar started"
            } else {
                "the leader was elected"
            };
            (
                format!("no contention in the last {time}"),
                format!("the figures cover only the last {time}, since {start}"),
            )
        }
    };
    (
        empty,
        Some(format!("{reason}; `sidelock history` has earlier waits")),
    )
}

/// Grouping can help only if several claims of one pod wait.
fn grouping_hint(lock: &ContendedLockBody) -> Option<String> {
    let is_slow = lock.handover_ms > lock.hold_ms.max(HANDOVER_MS_MIN) && lock.waiters_max >= 3;
    is_slow.then(|| {
        format!(
            "hand-overs of {:?} took {}, which is longer than its holds. If its pods have several waiters each, make sure that its policy has `group_waiters: true`",
            lock.lock,
            print::format_millis(Some(lock.handover_ms)),
        )
    })
}

fn lock_row(item: ContendedLockBody) -> Row {
    vec![
        ("LOCK", item.lock.to_owned()),
        ("WAITED", print::format_millis(Some(item.wait_ms))),
        ("WAITS", item.waits.to_string()),
        ("LONGEST", print::format_millis(Some(item.wait_max_ms))),
        ("WAITING NOW", item.waiters.to_string()),
        ("REFUSED", item.refused_tries.to_string()),
        ("HOLDS", item.holds.to_string()),
        ("HELD", print::format_millis(Some(item.hold_ms))),
        ("BLOCKER", print::optional(item.blocker)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_report_names_only_the_time_that_it_covers() {
        let describe = |covers_ms| describe_coverage(covers_ms, "10m", "cluster");
        for whole in [None, Some(600_000)] {
            assert_eq!(
                describe(whole),
                ("no contention in the last 10m".into(), None)
            );
        }
        let (empty, note) = describe(Some(12_000));
        assert!(empty.starts_with("no contention in the last 12"), "{empty}");
        assert!(note.unwrap().contains("since the leader was elected"));
        assert_eq!(describe(Some(0)).0, "contention is unknown");
    }

    #[test]
    fn grouping_is_suggested_if_hand_overs_take_most_of_a_busy_locks_time() {
        for (handover_ms, hold_ms, waiters_max, expected) in [
            (8_000, 1_000, 30, true),
            (8_000, 10_000, 30, false),
            (8_000, 1_000, 1, false),
            (80, 10, 30, false),
        ] {
            let lock = serde_json::json!({
                "lock": "a", "wait_ms": 1, "waits": 1, "wait_max_ms": 1, "waiters": 0, "waiters_max": waiters_max, "holds": 1,
                "hold_ms": hold_ms, "handover_ms": handover_ms, "recalls": 0, "overcount_ms": 0, "samples": [],
            });
            assert_eq!(grouping_hint(&parse(&lock).unwrap()).is_some(), expected);
        }
    }
}
