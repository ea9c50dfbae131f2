//! What the responses to calls and to reads have in common: their errors, and what they show about the quorum.

use super::state::LockManager;
use crate::cluster_client::frame::{NodeRefusal, NodeResponse};
use crate::ids::StreamRef;
use crate::service::{Denial, Unavailable};
use sidelock_platform::clock::Instant;

/// The reason of [`Unavailable::UnusableReply`] if, for example, the node runs an earlier release.
pub(super) const NOT_UNDERSTOOD: &str = "one of the two does not understand the other";

#[derive(Debug, Clone, Copy)]
pub(super) enum QuorumEvidence {
    Confirmed,
    /// The request has failed for a reason other than the quorum.
    OtherRefusal,
    Nothing,
}

impl QuorumEvidence {
    pub(super) fn of<T>(response: &NodeResponse<T>) -> Self {
        match &response.result {
            Ok(_) if response.linearizable => Self::Confirmed,
            Err(refusal) if !refusal.needs_leader() => Self::OtherRefusal,
            Ok(_) | Err(_) => Self::Nothing,
        }
    }
}

impl LockManager {
    /// Whether a call or a read waits that a quorum would have answered.
    pub(super) fn awaits_response(&self) -> bool {
        self.call_queue.awaits_quorum() || self.reads.awaits_quorum()
    }

    /// A call or a read has started.
    pub(super) fn expect_response(&mut self, now: Instant) {
        if self.awaits_response() {
            self.session.suspect_quorum(now);
        }
    }

    /// A response counts even if nobody waits for it any more.
    pub(super) fn record_evidence(
        &mut self,
        now: Instant,
        stream: StreamRef,
        evidence: QuorumEvidence,
    ) {
        match evidence {
            // A node that stops leading ends its long polls. Their quorum is as old as the polls.
            QuorumEvidence::Confirmed if self.session.leader_stream() != Some(stream) => {}
            QuorumEvidence::Confirmed => self.confirm_quorum(now),
            QuorumEvidence::OtherRefusal => {
                self.session.clear_suspicion(now, self.awaits_response())
            }
            QuorumEvidence::Nothing => {}
        }
    }

    /// `request` is a verb, and the whole names that the request is about.
    pub(super) fn node_refusal_error(
        &mut self,
        refusal: NodeRefusal,
        request: (&str, Vec<&str>),
    ) -> Unavailable {
        match refusal {
            NodeRefusal::NotLeader | NodeRefusal::NoQuorum => self.unavailable_error(),
            NodeRefusal::Forbidden => {
                let (verb, names) = request;
                Unavailable::Forbidden(Denial::new(self.verified_identity.as_ref(), verb, names))
            }
            NodeRefusal::DelegateUnreachable => Unavailable::DelegateUnreachable {
                retry_after: self.retry_estimator.for_missing_quorum(),
            },
            NodeRefusal::Overloaded => self.overloaded_error(),
            NodeRefusal::Moved(slot) => Unavailable::Moved {
                slot,
                retry_after: self.retry_estimator.for_held_lock(0),
            },
            NodeRefusal::TooLarge => Unavailable::UnusableReply {
                why: "it has more bytes than a message may have",
            },
            NodeRefusal::Invalid => Unavailable::UnusableReply {
                why: NOT_UNDERSTOOD,
            },
            NodeRefusal::WrongReply => Unavailable::WRONG_REPLY,
        }
    }
}
