//! Responses for callers that wait.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::cluster_client::frame::CallReply;
use crate::ids::CallerId;
use crate::service::{
    ClaimAnswer, ClaimError, ClaimEvent, ClaimView, ReadResult, ReleaseAnswer, Unavailable,
};
use sidelock_queries::AnyOutput;
use sidelock_table::durable::key_view::KeysReply;
use sidelock_table::id::Seq;

/// The result of a claim request.
pub type ClaimResult = Result<ClaimAnswer, ClaimError>;
/// The result of a release.
pub type ReleaseResult = Result<ReleaseAnswer, ClaimError>;
/// The result of a read or a renewal of a claim.
pub type ViewResult = Result<ClaimView, ClaimError>;
/// The next events of a claim.
pub type EventsResult = Result<Vec<ClaimEvent>, ClaimError>;
/// The result of a query.
pub type ReadAnswer = Result<ReadResult<AnyOutput>, Unavailable>;
/// The result of a call to the leader.
pub type CallAnswer = Result<CallReply, Unavailable>;
/// The result of a transaction.
pub type KeysResult = Result<KeysReply, ClaimError>;

/// The response to a call that had to wait.
#[derive(Debug, Clone, PartialEq)]
pub enum CallerResponse {
    /// To a claim request.
    Claim(ClaimResult),
    /// To a release.
    Release(ReleaseResult),
    /// To a renewal that needs the cluster.
    Renew(ViewResult),
    /// To a read of a claim.
    View(ViewResult),
    /// To a read of a claim's events.
    Events(EventsResult),
    /// To a transaction.
    Keys(KeysResult),
    /// The claim that the caller watches has changed.
    ClaimChanged,
    /// To a read.
    Read(ReadAnswer),
    /// To a vote, a break, or another call that concerns no claim of the lock manager.
    Call(CallAnswer),
    /// The session is closed.
    SessionClosed,
}

/// The result of a call, now or later.
#[derive(Debug, PartialEq)]
pub enum Completion<T> {
    /// The result.
    Ready(T),
    /// This caller gets a [`CallerResponse`] later.
    Pending(CallerId),
}

impl<T, E> From<Result<CallerId, E>> for Completion<Result<T, E>> {
    fn from(started: Result<CallerId, E>) -> Self {
        started.map_or_else(|error| Self::Ready(Err(error)), Self::Pending)
    }
}

/// The type in a [`Completion`]. It selects the response, so no caller has to tell the kinds of responses apart.
pub trait CallerResult: Sized {
    /// `None` for a response without such a result, as [`CallerResponse::ClaimChanged`] is.
    fn of(response: CallerResponse) -> Option<Self>;
}

macro_rules! caller_results {
    ($($result:ty: $($variant:ident)|+,)*) => {$(
        impl CallerResult for $result {
            fn of(response: CallerResponse) -> Option<Self> {
                match response {
                    $(CallerResponse::$variant(result))|+ => Some(result),
                    _ => None,
                }
            }
        }
    )*};
}

caller_results! {
    ClaimResult: Claim,
    ReleaseResult: Release,
    ViewResult: View | Renew,
    EventsResult: Events,
    KeysResult: Keys,
    ReadAnswer: Read,
    CallAnswer: Call,
}

/// The reply that completes a release. Numbers alone are ambiguous: a holder that outlasts its delegation gets the number of
/// the operation that returns the delegation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AwaitedReply {
    /// To the release of the claim with this number.
    Release(Seq),
    /// To the minimum hold of the claim with this number.
    MinHold(Seq),
    /// To the operation with this number, which returns a delegation.
    Return(Seq),
    /// To the give-back of the durable claim with this attempt.
    GiveBack(u64),
}

/// Responses that are ready, and callers that wait for a release.
#[derive(Debug, Default)]
pub struct Responses {
    ready: Vec<(CallerId, CallerResponse)>,
    release_callers: BTreeMap<AwaitedReply, SmallVec<CallerId, 1>>,
    last_caller_id: u64,
}

impl Responses {
    /// An id for a caller that has to wait.
    pub fn new_caller(&mut self) -> CallerId {
        self.last_caller_id += 1;
        CallerId(self.last_caller_id)
    }

    /// Sends a response to a caller.
    pub fn respond(&mut self, caller: CallerId, response: CallerResponse) {
        self.ready.push((caller, response));
    }

    /// All responses that have become ready since the last call.
    pub fn take_ready(&mut self) -> Vec<(CallerId, CallerResponse)> {
        std::mem::take(&mut self.ready)
    }

    /// Takes the result for a caller if it is ready already.
    pub fn complete<T: CallerResult>(&mut self, caller: CallerId) -> Completion<T> {
        let index = self.ready.iter().position(|(id, _)| *id == caller);
        let result = index.and_then(|index| T::of(self.ready.remove(index).1));
        result.map_or(Completion::Pending(caller), Completion::Ready)
    }

    /// A new caller that gets a response when this reply arrives.
    pub fn wait_for_release(&mut self, reply: AwaitedReply) -> CallerId {
        let caller = self.new_caller();
        self.release_callers.entry(reply).or_default().push(caller);
        caller
    }

    /// Sends the result of a release to the callers that wait for it.
    pub fn finish_release(&mut self, reply: AwaitedReply, result: &ReleaseResult) {
        for caller in self.release_callers.remove(&reply).unwrap_or_default() {
            self.respond(caller, CallerResponse::Release(result.clone()));
        }
    }

    /// Sends the same result to all callers that wait for a release.
    pub fn finish_all_releases(&mut self, answer: ReleaseAnswer) {
        let waiting = std::mem::take(&mut self.release_callers);
        for caller in waiting.into_values().flatten() {
            self.respond(caller, CallerResponse::Release(Ok(answer.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_callers_of_a_release_get_its_result_once() {
        let mut responses = Responses::default();
        let first = responses.wait_for_release(AwaitedReply::Release(Seq(1)));
        let second = responses.wait_for_release(AwaitedReply::Release(Seq(1)));
        let other = responses.wait_for_release(AwaitedReply::Return(Seq(1)));
        responses.finish_release(AwaitedReply::Release(Seq(1)), &Ok(ReleaseAnswer::Released));
        responses.finish_release(AwaitedReply::Release(Seq(1)), &Ok(ReleaseAnswer::Released));
        let callers = |ready: Vec<(CallerId, CallerResponse)>| {
            ready
                .into_iter()
                .map(|(caller, _)| caller)
                .collect::<Vec<_>>()
        };
        assert_eq!(callers(responses.take_ready()), [first, second]);
        responses.finish_all_releases(ReleaseAnswer::Accepted);
        assert_eq!(callers(responses.take_ready()), [other]);
    }
}
