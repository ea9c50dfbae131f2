//! A log entry that is being written, and the receivers of its replies.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::stream_outbox::StreamOutbox;
use crate::raft::group::ProposeError;
use crate::raft_types::LocalProposal;
use crate::reports::leader_telemetry::LeaderTelemetry;
use sidelock_leader::proposals::next_entry::distribute_replies;
use sidelock_leader::proposals::proposal_queue::{EntryContents, ReplyReceiver};
use sidelock_platform::clock::Instant;
use sidelock_table::command::{Command, Renewal};
use sidelock_table::id::ClaimRef;
use sidelock_table::reply::Reply;
use sidelock_telemetry::names;
use sidelock_telemetry::spans::traces::SpanHandle;
use sidelock_wire::convert;

/// The receiver of a reply.
#[derive(Default)]
pub enum ReplyTo {
    /// A sidecar, for the renewal of its session.
    Renewal(Renewal, Arc<StreamOutbox>),
    /// A sidecar, for one of its operations.
    Operation(Box<PendingOperation>),
    /// A task of the stream with this outbox. It also gets the time at which the proposer began the entry.
    Caller(
        oneshot::Sender<Result<(Reply, Instant), ProposeError>>,
        Arc<StreamOutbox>,
    ),
    /// Nobody. Sidecars learn the result of these commands by events.
    #[default]
    Nobody,
}

/// The part of a sidecar's operation that its reply needs.
pub struct PendingOperation {
    pub claim: ClaimRef,
    pub outbox: Arc<StreamOutbox>,
    /// For the metrics.
    pub kind: &'static str,
    pub may_free_lock: bool,
    pub arrived: Instant,
    pub span: SpanHandle,
}

/// If this is dropped before its replies are sent, the receivers learn that the outcome is unknown.
pub struct ProposedEntry {
    pub commands: Vec<Command>,
    /// See [`EntryContents::receivers`].
    receivers: Vec<ReplyTo>,
    /// See [`EntryContents::earned`].
    earned: BTreeSet<ClaimRef>,
    /// Its span is recorded only if one of the operations is traced.
    pub local: Arc<LocalProposal>,
    pub started: Instant,
    command_count: usize,
}

impl ProposedEntry {
    pub fn new(
        contents: EntryContents<ReplyTo>,
        on_synced: Option<Box<dyn Fn() + Send + Sync>>,
        telemetry: &LeaderTelemetry,
    ) -> Self {
        let started = telemetry.now();
        let operations = contents.receivers.iter().filter_map(ReplyTo::operation);
        // Changes of a queue may have waited for the release that frees the lock.
        let oldest_arrival = operations
            .filter(|it| it.may_free_lock)
            .map(|pending| pending.arrived)
            .min();
        telemetry.record_proposal(oldest_arrival.unwrap_or(started));
        let span = entry_span(&contents);
        Self {
            local: Arc::new(LocalProposal { span, on_synced }),
            command_count: contents.commands.len(),
            commands: contents.commands,
            receivers: contents.receivers,
            earned: contents.earned,
            started,
        }
    }

    /// The number of commands, if each renewal counts as one.
    pub fn request_count(&self) -> usize {
        self.receivers.len()
    }

    pub fn send_replies(
        mut self,
        result: Result<Vec<Reply>, ProposeError>,
        telemetry: &LeaderTelemetry,
    ) {
        telemetry.record_proposal_end();
        let trace_id = self.local.span.trace_id().unwrap_or_default();
        let duration = telemetry.now().since(self.started);
        let metrics = telemetry.metrics();
        metrics.record_commit(self.command_count, duration, &trace_id);
        let receivers = std::mem::take(&mut self.receivers);
        let replies = match result {
            Ok(replies) => replies,
            Err(error) => {
                for receiver in receivers {
                    if let Some(pending) = receiver.operation() {
                        telemetry.forget_operation(pending.claim);
                    }
                    receiver.fail(error.clone());
                }
                return;
            }
        };
        distribute_replies(receivers, replies, |receiver, reply| {
            receiver.send(reply, &self, telemetry)
        });
    }
}

impl Drop for ProposedEntry {
    fn drop(&mut self) {
        for receiver in self.receivers.drain(..) {
            receiver.fail(ProposeError::UnknownOutcome);
        }
    }
}

/// An entry serves many traces. So its span has a trace of its own, and links to the spans of its operations.
fn entry_span(contents: &EntryContents<ReplyTo>) -> SpanHandle {
    let operations = || {
        let all = contents.receivers.iter().filter_map(ReplyTo::operation);
        all.map(|it| &it.span).filter(|span| span.is_recording())
    };
    let span = SpanHandle::linked("raft.entry", operations());
    if span.is_recording() {
        span.set_integer(names::LOCK_ENTRY_COMMANDS, contents.commands.len());
        operations().for_each(|operation| operation.link_span(&span));
    }
    span
}

impl ReplyReceiver for ReplyTo {
    fn is_waiting(&self) -> bool {
        match self {
            Self::Renewal(_, outbox) => outbox.is_current(),
            Self::Operation(pending) => pending.outbox.is_current(),
            Self::Caller(sender, outbox) => !sender.is_closed() && outbox.is_current(),
            Self::Nobody => true,
        }
    }
}

impl ReplyTo {
    pub fn operation(&self) -> Option<&PendingOperation> {
        match self {
            Self::Operation(pending) => Some(pending),
            Self::Renewal(..) | Self::Caller(..) | Self::Nobody => None,
        }
    }

    pub fn fail(self, error: ProposeError) {
        match self {
            Self::Renewal(renewal, outbox) => {
                outbox.push_renewal(convert::renewal_not_leader(renewal.session, renewal.number));
            }
            Self::Operation(pending) => {
                let answer = convert::operation_not_leader(pending.claim.seq);
                pending.outbox.push_reply(pending.claim.session, answer);
            }
            Self::Caller(sender, _) => drop(sender.send(Err(error))),
            Self::Nobody => {}
        }
    }

    fn send(self, reply: Reply, entry: &ProposedEntry, telemetry: &LeaderTelemetry) {
        match (self, reply) {
            (Self::Renewal(renewal, outbox), Reply::Renewed(replies)) => {
                let (session, number) = (renewal.session, renewal.number);
                outbox.push_renewal(convert::encode_renewal_reply(session, number, &replies[0]));
            }
            (Self::Operation(pending), Reply::Operated(reply)) => {
                telemetry.record_reply(pending.kind, pending.claim, &reply);
                let mut reply = convert::encode_operation_reply(pending.claim.seq, &reply);
                reply.delegation_unearned = !entry.earned.contains(&pending.claim);
                pending.outbox.push_reply(pending.claim.session, reply);
            }
            (Self::Renewal(..) | Self::Operation(_), other) => {
                unreachable!("a request of a session has the reply {other:?}")
            }
            // The caller may have stopped waiting.
            (Self::Caller(sender, _), reply) => drop(sender.send(Ok((reply, entry.started)))),
            (Self::Nobody, _) => {}
        }
    }
}
