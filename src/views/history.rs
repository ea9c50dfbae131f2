//! JSON of history.

use axum::response::sse::Event;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use utoipa::ToSchema;

use super::app::AppBody;
use super::json_values::{end_cause_name, with_json_data};
use sidelock_table::claim::ClaimInfo;
use sidelock_table::id::Token;
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::views::locks::{HistoryPage, HistoryView};

/// An event in the history of a lock.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = HistoryItem)]
pub struct HistoryItemBody<'a> {
    /// The revision of the lock table at that time.
    pub revision: u64,
    /// The index of the Raft log entry that caused the event.
    pub log_index: u64,
    /// When the event happened, in UTC by the clock of the leader. Only for people. Absent if it is unknown. Sidecars report
    /// the claims of a delegation later, so times need not grow with revisions.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(
        nullable = false,
        format = "date-time",
        example = "2026-02-03T03:12:07.250Z"
    )]
    pub time: Option<String>,
    /// The kind of event. Open enum: queued, granted, ended (after the claim held the lock), left (while it waited),
    /// deadlocked, break-asked.
    #[schema(example = "granted")]
    pub event: &'a str,
    /// Why the claim ended. Open enum: released, cancelled, lease-expired, stream-closed, grant-too-late,
    /// session-expired, session-closed, broken, max-hold, cluster-restored, deadlock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub cause: Option<&'a str>,
    /// The locks of the claim that you may see.
    pub locks: Vec<HistoryLock<'a>>,
    /// The number of further locks, which you may not see; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 1)]
    pub locks_hidden: Option<u32>,
    /// The claim id.
    pub claim_id: &'a str,
    /// The owner of the claim.
    pub owner: &'a str,
    /// The code that has made the claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub app: Option<AppBody<'a>>,
    /// The sidecar of the claim: its host or pod name.
    pub identity: &'a str,
    /// The W3C trace id of the request.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[schema(required = false)]
    pub trace_id: &'a str,
    /// How long the claim waited, measured by its sidecar. On `queued`: how long it had waited at its sidecar before.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub waited_ms: Option<u64>,
    /// How long the claim held its locks, measured by its sidecar. For a durable claim, and after `broken` and
    /// `session-expired`, the node that
    /// answers measures it instead: the value is a lower bound, and it is absent if the node was restarted since. If
    /// `note` names a delegation, the value is for how long the sidecar had it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub held_ms: Option<u64>,
    /// The operator and the reason of a break, or a remark about a delegation.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[schema(required = false)]
    pub note: &'a str,
    /// On `granted`: the claim began a delegation, or was part of a turn. Its end and further grants are listed once the sidecar
    /// reports them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub delegated: bool,
    /// On `ended`: the record stands for so many grants of a delegation, beginning with that of this claim. The sidecar
    /// has only counted them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 1)]
    pub unlisted_grants: Option<u32>,
    /// On `left`: the caller did not want to wait, and was refused so many times within `waited_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 1)]
    pub refused_tries: Option<u32>,
}

/// A lock in a history record.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = HistoryLock)]
pub struct HistoryLock<'a> {
    /// The name of the lock.
    pub name: &'a str,
    /// Open enum: exclusive, shared, semaphore.
    pub mode: &'a str,
    /// The fencing token, if the claim held the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub token: Option<u64>,
}

impl<'a> From<&'a HistoryView> for HistoryItemBody<'a> {
    fn from(view: &'a HistoryView) -> Self {
        let record = &view.record;
        let positive = |number: u32| (number > 0).then_some(number);
        let ClaimInfo {
            claim_id,
            owner,
            priority: _,
            trace_id,
            app,
        } = &record.info;
        let mut body = Self {
            revision: view.revision.0,
            log_index: record.log_index,
            time: view.unix_ms.and_then(format_time),
            event: "queued",
            cause: None,
            locks: Vec::new(),
            locks_hidden: (view.hidden_lock_count > 0).then_some(view.hidden_lock_count),
            claim_id: claim_id.as_str(),
            owner: owner.as_str(),
            app: AppBody::of(app.as_deref()),
            identity: &record.identity,
            trace_id,
            waited_ms: positive(record.details.waited_ms).map(u64::from),
            delegated: record.details.is_delegation,
            unlisted_grants: positive(record.details.unlisted_grants),
            refused_tries: positive(record.details.refused_tries),
            held_ms: None,
            note: "",
        };
        let mut granted: &[Token] = &[];
        match view.event() {
            HistoryEvent::Queued => {}
            HistoryEvent::Granted { tokens } => {
                body.event = "granted";
                granted = tokens;
            }
            HistoryEvent::Ended {
                tokens,
                cause,
                waited_ms,
                held_ms,
                note,
            } => {
                body.event = "ended";
                body.cause = Some(end_cause_name(*cause));
                body.waited_ms = *waited_ms;
                body.held_ms = *held_ms;
                body.note = note;
                granted = tokens;
            }
            HistoryEvent::LeftQueue { cause, .. } => {
                body.event = "left";
                body.cause = Some(end_cause_name(*cause));
            }
            HistoryEvent::Deadlocked { .. } => body.event = "deadlocked",
            HistoryEvent::BreakRequested { note } => {
                body.event = "break-asked";
                body.note = note;
            }
        }
        body.locks = record
            .locks
            .iter()
            .enumerate()
            .map(|(index, lock)| HistoryLock {
                name: lock.name.as_str(),
                mode: lock.mode.as_str(),
                token: granted.get(index).map(|token| token.get()),
            })
            .collect();
        body
    }
}

/// RFC 3339. `None` for a time after the year 9999.
pub fn format_time(unix_ms: u64) -> Option<String> {
    let seconds = i64::try_from(unix_ms / 1_000).ok()?;
    let at = OffsetDateTime::from_unix_timestamp(seconds).ok()?;
    let (year, month, day) = (at.year(), u8::from(at.month()), at.day());
    let (hour, minute, second) = at.to_hms();
    let ms = unix_ms % 1_000;
    Some(format!(
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z"
    ))
}

/// A record as a server-sent event.
pub fn history_event(view: &HistoryView) -> Event {
    let body = HistoryItemBody::from(view);
    let event = Event::default().event(body.event);
    let event = event.id(view.revision.0.to_string());
    with_json_data(event, &body)
}

impl HistoryItemBody<'_> {
    /// The event in a few words.
    pub fn summary(&self) -> String {
        self.summary_of(self.claim_id)
    }

    /// As [`Self::summary`], with another name for the claim.
    pub(crate) fn summary_of(&self, claim: &str) -> String {
        let sidecar = self.identity;
        match self.cause {
            Some(cause) => format!("{claim} on {sidecar} {}, {cause}", self.event),
            None => format!("{claim} on {sidecar} {}", self.event),
        }
    }
}

/// A page of history.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = HistoryList)]
pub struct HistoryList<'a> {
    /// The records: newest first for a single lock, else oldest first.
    pub items: Vec<HistoryItemBody<'a>>,
    /// The `cursor` of the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub next_cursor: Option<&'a str>,
    /// Matching records up to this revision may have been dropped because the history was full; absent if none was.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub dropped_up_to: Option<u64>,
    /// The clusters of a fleet that this response does not cover; absent if it covers all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_clusters: Vec<String>,
}

impl<'a> HistoryList<'a> {
    /// Converts a page of history.
    pub fn new(page: &'a HistoryPage, next_cursor: Option<&'a str>) -> Self {
        Self {
            items: page.records.iter().map(HistoryItemBody::from).collect(),
            next_cursor,
            dropped_up_to: Some(page.dropped_up_to.0).filter(|at| *at > 0),
            missing_clusters: Vec::new(),
        }
    }

    /// Names the clusters whose records are not in the list.
    #[must_use]
    pub fn without(self, missing_clusters: Vec<String>) -> Self {
        Self {
            missing_clusters,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc_with_milliseconds() {
        let at = |unix_ms| format_time(unix_ms).expect("a time");
        assert_eq!(at(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(at(1_709_210_096_007), "2024-02-29T12:34:56.007Z");
        assert_eq!(format_time(u64::MAX), None);
    }
}
