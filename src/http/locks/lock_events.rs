//! The event stream of a lock.

use std::sync::Arc;

use axum::response::Response;
use axum::response::sse::Event;
use futures::stream::unfold;
use tokio_util::sync::CancellationToken;

use super::backend::LockBackend;
use super::lock_feeds::{FeedItem, LockUpdate, Subscription};
use crate::event_stream::{outage_event, stream_response};
use sidelock_queries::locks::GetLock;
use sidelock_table::id::{LockName, Revision};
use sidelock_table::views::locks::Consistency;
use sidelock_views::problem::{Problem, ProblemCode};

struct LockEvents {
    backend: Arc<dyn LockBackend>,
    name: LockName,
    after: Option<Revision>,
    /// The result of the first read, until it is sent.
    first_read: Option<FeedItem>,
    later_reads: Subscription,
    /// A hash of the last state that was sent. The state itself can have megabytes.
    last_sent: Option<u64>,
    /// Whether the current outage has been reported.
    outage_reported: bool,
}

/// Streams the changes after revision `after`. With `None`, the first event is the current state.
///
/// # Errors
/// If the caller may not read the lock, or if another cluster serves it.
pub(crate) async fn lock_events_response(
    backend: Arc<dyn LockBackend>,
    name: LockName,
    after: Option<u64>,
    shutdown: CancellationToken,
) -> Result<Response, Problem> {
    let reader = backend.clone();
    let read = move |query: GetLock| {
        let reader = reader.clone();
        async move {
            reader
                .read(query, Consistency::Available)
                .await
                .map(LockUpdate::new)
        }
    };
    // Before the first read, so that the stream misses no change after it.
    let later_reads = backend.lock_feeds().subscribe(&name, read.clone());
    let first_read = read(GetLock::now(name.clone())).await;
    if let Err(problem) = &first_read
        && ends_stream(problem)
    {
        return Err(problem.clone());
    }
    backend.check_streams()?;
    let events = LockEvents {
        backend: backend.clone(),
        name,
        after: after.map(Revision),
        first_read: Some(first_read),
        last_sent: None,
        outage_reported: false,
        later_reads,
    };
    let events = unfold(events, |mut events| async move {
        let next = events.next().await?;
        Some((next, events))
    });
    Ok(stream_response(backend.mode_events(), events, shutdown))
}

/// Whether waiting for the next read would not help.
fn ends_stream(problem: &Problem) -> bool {
    [ProblemCode::Forbidden, ProblemCode::WrongCluster].contains(&problem.code())
}

impl LockEvents {
    /// The next event. `None` once the caller may no longer read the lock: the stream ends, and a client that
    /// reconnects gets the error.
    async fn next(&mut self) -> Option<Event> {
        loop {
            self.backend.check_streams().ok()?;
            let read = match self.first_read.take() {
                Some(read) => read,
                None => self.later_reads.next().await?,
            };
            let event = match read {
                Err(error) if ends_stream(&error) => return None,
                Ok(update) if Some(update.revision()) <= self.after => None,
                Ok(update) => self.convert_change(&update),
                Err(error) => self.convert_outage(&error),
            };
            if event.is_some() {
                return event;
            }
        }
    }

    fn convert_change(&mut self, update: &LockUpdate) -> Option<Event> {
        self.outage_reported = false;
        self.after = Some(update.revision());
        let is_changed = self.last_sent.replace(update.state_hash()) != Some(update.state_hash());
        is_changed.then(|| update.event())
    }

    fn convert_outage(&mut self, error: &Problem) -> Option<Event> {
        let path = format!("/v1/locks/{}/events", self.name);
        let is_reported = &mut self.outage_reported;
        outage_event(
            is_reported,
            error,
            &path,
            self.backend.trace_id(),
            self.after.unwrap_or_default(),
        )
    }
}
