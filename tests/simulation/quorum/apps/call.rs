//! One request of an app to a sidecar. It does the same with the lock manager as the sidecar's driver.

use std::task::Poll;

use sidelock::platform::clock::Instant;
use sidelock::sidecar::lock_manager::state::{CallerResponse, Completion, LockManager};
use sidelock::table::id::ClaimId;

use crate::pod::Pod;

pub struct Call {
    pub pod: usize,
    pub sent_at: u64,
    process: u64,
    completion: Completion<CallerResponse>,
}

impl Call {
    pub fn send<T>(
        now_us: u64,
        pod: &mut Pod,
        wrap: fn(T) -> CallerResponse,
        request: impl FnOnce(&mut LockManager, Instant) -> Completion<T>,
    ) -> Self {
        Self {
            pod: pod.number,
            sent_at: now_us,
            process: pod.process,
            completion: match pod.change(now_us, request) {
                Completion::Ready(result) => Completion::Ready(wrap(result)),
                Completion::Pending(caller) => Completion::Pending(caller),
            },
        }
    }

    /// There is no response if the sidecar's process has ended.
    pub fn poll(&self, now_us: u64, pods: &mut [Pod]) -> Poll<Option<CallerResponse>> {
        let caller = match &self.completion {
            Completion::Ready(response) => return Poll::Ready(Some(response.clone())),
            Completion::Pending(caller) => *caller,
        };
        let pod = &mut pods[self.pod];
        let is_running = pod.process == self.process;
        match pod.responses.remove(&(self.process, caller)) {
            Some(CallerResponse::Claim(Ok(answer))) if is_running => {
                let answer = pod.change(now_us, |it, now| it.confirm_grant(now, answer));
                Poll::Ready(Some(CallerResponse::Claim(answer)))
            }
            None if is_running => Poll::Pending,
            response => Poll::Ready(response),
        }
    }

    pub fn has_late_response(&self, pods: &[Pod]) -> bool {
        matches!(self.completion, Completion::Pending(caller) if pods[self.pod].responses.contains_key(&(self.process, caller)))
    }

    /// Closes the connection before the response is written. False if the sidecar cannot notice that now.
    pub fn hang_up(&self, now_us: u64, pods: &mut [Pod], id: &ClaimId) -> bool {
        let pod = &mut pods[self.pod];
        let Completion::Pending(caller) = self.completion else {
            return false;
        };
        if pod.process != self.process || pod.paused_until > now_us {
            return false;
        }
        pod.collect_responses();
        let response = pod.responses.remove(&(self.process, caller));
        pod.change(now_us, |manager, now| match response {
            Some(response) => manager.discard_response(now, &response),
            None => manager.cancel_caller(now, caller, Some(id)),
        });
        true
    }
}
