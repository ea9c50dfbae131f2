//! Shares the leadership policy of a node between its runner and the code that serves operators.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::policy::LeadershipPolicy;
use crate::timings::timer_now;

/// Clones share the policy. Nobody holds it across an await.
#[derive(Debug, Clone)]
pub struct PolicyHandle {
    policy: watch::Sender<LeadershipPolicy>,
    step_due: Arc<Notify>,
}

impl PolicyHandle {
    pub(super) fn new(policy: LeadershipPolicy) -> Self {
        Self {
            policy: watch::Sender::new(policy),
            step_due: Arc::default(),
        }
    }

    pub fn read<R>(&self, read: impl FnOnce(&LeadershipPolicy) -> R) -> R {
        read(&self.policy.borrow())
    }

    /// Changes the policy, and makes the runner take a step.
    pub fn update(&self, update: impl FnOnce(&mut LeadershipPolicy)) {
        self.policy.send_modify(update);
        self.step_due.notify_one();
    }

    /// Polls all members now. Returns the moment from which their answers count.
    pub fn ask_members(&self) -> Instant {
        let asked_at = timer_now();
        self.update(LeadershipPolicy::request_new_answers);
        asked_at
    }

    /// Returns whether the condition came true in time.
    pub async fn wait(&self, limit: Duration, is_met: impl Fn(&LeadershipPolicy) -> bool) -> bool {
        let mut policy = self.policy.subscribe();
        timeout(limit, policy.wait_for(is_met)).await.is_ok()
    }

    /// Changes the policy without asking for another step.
    pub(super) fn run<R>(&self, step: impl FnOnce(&mut LeadershipPolicy) -> R) -> R {
        let mut result = None;
        self.policy.send_modify(|it| result = Some(step(it)));
        result.expect("the closure has run")
    }

    pub(super) async fn step_due(&self) {
        self.step_due.notified().await;
    }
}
