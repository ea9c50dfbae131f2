//! Opens the session of a stream, and attaches the stream to it. No step reads more than a page of the session's claims: rule S17.

use std::sync::Arc;
use std::time::Duration;

use crate::entries::proposer::{RequestFailure, RequestOrigin};
use crate::entries::stream_outbox::StreamOutbox;
use crate::replica::replicated_table::ReplicatedTable;
use sidelock_table::command::{Command, OpenSession};
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Revision, Seq, SessionId, SessionKey};
use sidelock_table::reply::Reply;
use sidelock_table::views::session_listing::{ListingStep, SessionListing};

/// Claims that are read under the table's lock at once.
const PAGE_CLAIMS_MAX: usize = 1_024;
/// Far below the number of unread messages that ends a stream.
const REPEATED_EVENTS_MAX: usize = 65_536;

/// A process that returns to its session changes nothing, so a linearizable read replaces the log entry. After a change of the
/// leader, that saves all sidecars one or two fsyncs before their next renewal. Operations of an older stream may still commit
/// afterwards, like any whose outcome is unknown: the sidecar sends them again, and gets their replies then.
pub(super) async fn find_or_open(
    table: ReplicatedTable,
    open: OpenSession,
    origin: RequestOrigin,
) -> Result<Reply, RequestFailure> {
    let find = || table.reader().read(|table| table.unchanged_by_open(&open));
    if find().is_some()
        && table.reader().ensure_linearizable().await.is_ok()
        && let Some(reply) = find()
    {
        return Ok(reply);
    }
    table
        .proposer()
        .propose(Command::OpenSession(open), &origin)
        .await
}

pub(super) struct SessionAttach {
    table: ReplicatedTable,
    key: SessionKey,
    outbox: Arc<StreamOutbox>,
    listing: SessionListing,
}

pub(super) enum AttachStep {
    Unfinished,
    /// The outbox has the list of claims, and gets all later events.
    Attached {
        session: SessionId,
        ttl: Duration,
    },
    /// A newer stream has taken over, or this node has lost its leadership.
    Detached,
    SessionEnded,
}

impl SessionAttach {
    pub(super) fn new(
        table: ReplicatedTable,
        key: SessionKey,
        session: SessionId,
        outbox: Arc<StreamOutbox>,
    ) -> Self {
        Self {
            table,
            key,
            outbox,
            listing: SessionListing::new(session),
        }
    }

    pub(super) fn step(&mut self) -> AttachStep {
        let (streams, session) = (self.table.dispatcher().streams(), self.listing.session());
        self.table.group().applied_table().read(|table, _| {
            let Some(changed) = streams.take_changed_claims(self.key, session, &self.outbox) else {
                return AttachStep::Detached;
            };
            self.listing.record_changes(changed);
            let listed = match self.listing.step(table, PAGE_CLAIMS_MAX) {
                ListingStep::Unfinished => return AttachStep::Unfinished,
                ListingStep::SessionEnded => return AttachStep::SessionEnded,
                ListingStep::Finished(listed) => listed,
            };
            let ttl = Duration::from_millis(listed.header.ttl_ms.into());
            match streams.attach(self.key, &self.outbox, listed) {
                true => AttachStep::Attached { session, ttl },
                false => AttachStep::Detached,
            }
        })
    }
}

impl Drop for SessionAttach {
    fn drop(&mut self) {
        let streams = self.table.dispatcher().streams();
        streams.end_listing(self.listing.session(), &self.outbox);
    }
}

/// Asks the session's holders of closed locks to leave, because the events of the time without a stream are lost.
pub(super) async fn repeat_leave_requests(table: ReplicatedTable, session: SessionId) {
    let (reader, streams) = (table.reader(), table.dispatcher().streams());
    let (mut from, mut sent_count) = (
        ClaimRef {
            session,
            seq: Seq(0),
        },
        0,
    );
    while sent_count < REPEATED_EVENTS_MAX {
        // The events are queued under the table's lock, so that the end of a closure cannot overtake them.
        let next = reader.read(|table| {
            let (requests, next) = table.leave_requests_from(from, PAGE_CLAIMS_MAX);
            sent_count += requests.len();
            for (claim, request) in requests {
                streams.send_event(&Effect::LeaveRequested {
                    claim,
                    // Marks the event as a repetition.
                    revision: Revision(0),
                    grace_ms: reader.time_left(request.left_ms, request.since),
                    reason: request.reason,
                });
            }
            next
        });
        let Some(next) = next else { return };
        from = next;
        tokio::task::yield_now().await;
    }
}
