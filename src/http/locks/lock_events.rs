//! The event stream of a lock.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use axum::response::sse::Event;
use futures::stream::unfold;
use tokio_util::sync::CancellationToken;

use super::backend::{LockBackend, ReadOutcome};
use crate::event_stream::{json_event, outage_event, stream_response};
use sidelock_table::claim::ClaimInfo;
use sidelock_table::id::{ClaimRef, LockName, Revision};
use sidelock_table::views::locks::{Consistency, LockView};
use sidelock_views::freshness::Freshness;
use sidelock_views::locks::LockBody;
use sidelock_views::problem::{Problem, ProblemCode};
use sidelock_wire::queries::locks::GetLock;

/// How long one read waits for a change.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before the next read if the last one could not wait.
const POLL_PAUSE: Duration = Duration::from_millis(500);

struct LockEvents {
    backend: Arc<dyn LockBackend>,
    name: LockName,
    after: Option<Revision>,
    /// The result of the first read, until it is sent.
    first_read: Option<ReadOutcome<LockView>>,
    /// A hash of the last state that was sent. The state itself can have megabytes.
    last_sent: Option<u64>,
    /// Whether the current outage has been reported.
    outage_reported: bool,
    pause: Duration,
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
    let first_read = backend
        .read(GetLock::now(name.clone()), Consistency::Available)
        .await;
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
        pause: Duration::ZERO,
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

/// Leaves out the revision, and what never changes for a claim.
fn state_hash(lock: &LockView) -> u64 {
    let mut hasher = DefaultHasher::new();
    (lock.holders.len(), lock.waiter_count, lock.lock_delay_ms).hash(&mut hasher);
    for it in &lock.holders {
        claim_key(it.claim, &it.info).hash(&mut hasher);
        (it.mode, it.token.get(), it.break_requested, &it.value).hash(&mut hasher);
    }
    for it in &lock.queue {
        (claim_key(it.claim, &it.info), it.mode).hash(&mut hasher);
    }
    hasher.finish()
}

fn claim_key(claim: ClaimRef, info: &ClaimInfo) -> impl Hash {
    let names = (info.claim_id.as_str(), info.owner.stored());
    (claim.session.0, claim.seq.0, names, info.priority)
}

impl LockEvents {
    /// The next event. `None` once the caller may no longer read the lock: the stream ends, and a client that
    /// reconnects gets the error.
    async fn next(&mut self) -> Option<Event> {
        loop {
            tokio::time::sleep(std::mem::take(&mut self.pause)).await;
            self.backend.check_streams().ok()?;
            let read = match self.first_read.take() {
                Some(read) => read,
                None => self.read().await,
            };
            let event = match read {
                Err(error) if ends_stream(&error) => return None,
                Ok((lock, _)) if self.after.is_some_and(|after| lock.revision <= after) => None,
                Ok((lock, freshness)) => self.convert_change(lock, freshness),
                Err(error) => self.convert_outage(&error),
            };
            if event.is_some() {
                return event;
            }
        }
    }

    async fn read(&self) -> ReadOutcome<LockView> {
        let query = GetLock {
            name: self.name.clone(),
            after: self.after,
            wait: POLL_TIMEOUT,
        };
        self.backend.read(query, Consistency::Available).await
    }

    fn convert_change(&mut self, lock: LockView, freshness: Freshness) -> Option<Event> {
        self.outage_reported = false;
        self.after = Some(lock.revision);
        // A lock that nobody uses has the revision of the whole table, which changes all the time.
        let state = state_hash(&lock);
        let is_unchanged = self.last_sent.replace(state) == Some(state);
        if is_unchanged {
            self.pause = POLL_PAUSE;
            return None;
        }
        let body = LockBody::new(freshness, &lock);
        let event = json_event(body.event_name(), &body).id(lock.revision.0.to_string());
        Some(event)
    }

    fn convert_outage(&mut self, error: &Problem) -> Option<Event> {
        self.pause = POLL_PAUSE;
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

#[cfg(test)]
mod tests {
    use sidelock_table::claim::Mode;
    use sidelock_table::id::{ClaimId, OwnerId, Seq, SessionId};
    use sidelock_table::views::locks::WaiterView;

    use super::*;

    #[test]
    fn other_permits_or_another_owner_are_a_change_but_a_revision_is_not() {
        let hash = |permits, owner, revision| {
            let waiter = WaiterView {
                claim: ClaimRef {
                    session: SessionId(1),
                    seq: Seq(1),
                },
                info: ClaimInfo {
                    owner: OwnerId::parse(owner).unwrap(),
                    ..ClaimInfo::new(ClaimId::parse("c").unwrap())
                },
                identity: "pod".into(),
                mode: Mode::Semaphore { permits, limit: 3 },
            };
            state_hash(&LockView {
                name: LockName::parse("a").unwrap(),
                holders: Vec::new(),
                holder_count: 0,
                queue: vec![waiter],
                waiter_count: 1,
                lock_delay_ms: None,
                revision: Revision(revision),
            })
        };
        assert_eq!(hash(1, "one", 1), hash(1, "one", 2));
        assert_ne!(hash(1, "one", 1), hash(2, "one", 1));
        assert_ne!(hash(1, "one", 1), hash(1, "two", 1));
    }
}
