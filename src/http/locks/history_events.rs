//! The event stream of the history.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use axum::response::sse::Event;
use futures::StreamExt;
use futures::stream::{iter, unfold};
use tokio_util::sync::CancellationToken;

use super::backend::{LockBackend, ReadOutcome};
use crate::event_stream::{outage_event, stream_response};
use sidelock_queries::history::ListHistory;
use sidelock_table::views::locks::{Consistency, HistoryPage, HistoryQuery};
use sidelock_views::history::history_event;
use sidelock_views::problem::{Problem, ProblemCode};

/// How long one read waits for a record.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before the next read if the last one failed.
const OUTAGE_PAUSE: Duration = Duration::from_millis(500);

struct HistoryEvents {
    backend: Arc<dyn LockBackend>,
    query: HistoryQuery,
    since: Option<Duration>,
    /// The result of the first read, until it is sent.
    first_page: Option<ReadOutcome<HistoryPage>>,
    /// Whether the current outage has been reported.
    outage_reported: bool,
    pause: Duration,
}

/// Streams the selected records, and then new ones. `consistency` applies to the first page.
///
/// # Errors
/// If the caller may not read any of the locks, or demands a linearizable start that is not possible.
pub(crate) async fn history_events_response(
    backend: Arc<dyn LockBackend>,
    query: HistoryQuery,
    since: Option<Duration>,
    consistency: Consistency,
    shutdown: CancellationToken,
) -> Result<Response, Problem> {
    let first = ListHistory {
        query: query.clone(),
        since,
        wait: Duration::ZERO,
    };
    let first_page = backend.read(first, consistency).await;
    if let Err(problem) = &first_page
        && (problem.code() == ProblemCode::Forbidden || consistency == Consistency::Linearizable)
    {
        return Err(problem.clone());
    }
    backend.check_streams()?;
    let events = HistoryEvents {
        backend: backend.clone(),
        query,
        since,
        first_page: Some(first_page),
        outage_reported: false,
        pause: Duration::ZERO,
    };
    let pages = unfold(events, |mut events| async move {
        let page = events.next_page().await?;
        Some((iter(page), events))
    });
    Ok(stream_response(
        backend.mode_events(),
        pages.flatten(),
        shutdown,
    ))
}

impl HistoryEvents {
    /// The next events, perhaps none. `None` once the caller may no longer read the locks: the stream ends, and a client
    /// that reconnects gets the error.
    async fn next_page(&mut self) -> Option<Vec<Event>> {
        tokio::time::sleep(std::mem::take(&mut self.pause)).await;
        self.backend.check_streams().ok()?;
        let page = match self.first_page.take() {
            Some(page) => page,
            None => {
                let next = ListHistory {
                    query: self.query.clone(),
                    since: self.since,
                    wait: POLL_TIMEOUT,
                };
                self.backend.read(next, Consistency::Cached).await
            }
        };
        match page {
            Ok((page, _)) => Some(self.convert_page(&page)),
            Err(error) if error.code() == ProblemCode::Forbidden => None,
            Err(error) => Some(self.convert_outage(&error).into_iter().collect()),
        }
    }

    fn convert_page(&mut self, page: &HistoryPage) -> Vec<Event> {
        self.outage_reported = false;
        // The age selects the start. A slow reader must not miss later records.
        self.since = self.since.filter(|_| page.up_to <= self.query.after);
        self.query.after = self.query.after.max(page.up_to);
        page.records.iter().map(history_event).collect()
    }

    fn convert_outage(&mut self, error: &Problem) -> Option<Event> {
        self.pause = OUTAGE_PAUSE;
        let is_reported = &mut self.outage_reported;
        outage_event(
            is_reported,
            error,
            "/v1/history",
            self.backend.trace_id(),
            self.query.after,
        )
    }
}
