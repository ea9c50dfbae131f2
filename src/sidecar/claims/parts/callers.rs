//! The calls of apps that wait for a claim.

use super::withdrawal::{DECISION_GRACE, Withdrawal};
use crate::ids::CallerId;
use sidelock_platform::clock::Instant;

/// A call that waits for the response to its claim request.
#[derive(Debug, Clone, Copy)]
pub struct WaitingCaller {
    /// The caller.
    pub id: CallerId,
    /// End of the wait, once the cluster has queued the claim.
    pub wait_deadline: Instant,
    /// The caller gets an error if the cluster has not replied by then.
    pub reply_deadline: Instant,
    /// Replaces `reply_deadline` if the cluster is slow by then.
    pub slow_reply_deadline: Instant,
    /// Whether "queued" is a response for this caller.
    pub wants_queued_response: bool,
    /// Whether the caller prefers waiting to a refusal.
    pub is_willing_to_wait: bool,
}

impl WaitingCaller {
    /// When the caller gets an error, if nothing happens before. `queued` is `None` unless the claim is queued: a grant that the
    /// sidecar withholds counts as no reply.
    pub fn deadline(&self, queued: Option<Withdrawal>) -> Instant {
        let queued = queued.filter(|_| !self.wants_queued_response);
        queued.map_or(self.reply_deadline, |it| it.timeout_at(self.wait_deadline))
    }
}

#[derive(Debug, Default)]
pub struct Callers {
    /// Calls that wait for the response to the claim request.
    waiting: Vec<WaitingCaller>,
    /// Calls that wait for any change.
    watchers: Vec<CallerId>,
}

impl Callers {
    pub fn iter(&self) -> impl Iterator<Item = &WaitingCaller> {
        self.waiting.iter()
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn has_watchers(&self) -> bool {
        !self.watchers.is_empty()
    }

    pub fn add(&mut self, caller: WaitingCaller) {
        self.waiting.push(caller);
    }

    pub fn add_watcher(&mut self, caller: CallerId) {
        self.watchers.push(caller);
    }

    pub fn wake_watchers(&mut self, woken: &mut Vec<CallerId>) {
        woken.append(&mut self.watchers);
    }

    /// A caller has left. True if it waited for the response to the claim request.
    pub fn remove(&mut self, caller: CallerId) -> bool {
        self.watchers.retain(|watcher| *watcher != caller);
        !self.take_if(|it| it.id == caller).is_empty()
    }

    /// A queued claim is requested again. Its waits still end on time if the cluster does not reply.
    pub fn keep_wait_deadlines(&mut self) {
        for caller in self
            .waiting
            .iter_mut()
            .filter(|it| !it.wants_queued_response)
        {
            let latest = caller.wait_deadline + DECISION_GRACE;
            caller.reply_deadline = caller.reply_deadline.min(latest);
            caller.slow_reply_deadline = caller.slow_reply_deadline.min(latest);
        }
    }

    /// Whether "queued" is a response for any caller.
    pub fn has_queueing(&self) -> bool {
        self.waiting.iter().any(|it| it.wants_queued_response)
    }

    /// Takes the callers for whom "queued" is a response.
    pub fn take_queueing(&mut self) -> Vec<CallerId> {
        self.take_if(|it| it.wants_queued_response)
    }

    /// Takes callers that are about to get a response.
    pub fn take_if(&mut self, is_done: impl FnMut(&mut WaitingCaller) -> bool) -> Vec<CallerId> {
        let done = Vec::from_iter(self.waiting.extract_if(.., is_done).map(|it| it.id));
        // A claim can hold for long, and the memory budget counts no callers for it.
        if self.waiting.is_empty() {
            self.waiting = Vec::new();
        }
        done
    }
}
