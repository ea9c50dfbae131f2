//! The times of one stream: when it owes a heartbeat or the leader's status.

use std::pin::Pin;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::timings::timer_now;
use sidelock_wire::HEARTBEAT_INTERVAL;

/// The leader repeats its status this long after a refusal. If the cause lasts, this limits the rate of retries.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A frame that a stream sends because time has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueFrame {
    Heartbeat,
    /// Makes the sidecar send refused requests again: rule S16.
    LeaderStatus,
}

#[derive(Debug)]
pub struct StreamTimers {
    sent_at: Instant,
    wants_heartbeats: bool,
    /// May be due earlier than the heartbeat, so that a busy stream does not set it for each frame.
    heartbeat: Option<Pin<Box<Sleep>>>,
    retry: Option<Pin<Box<Sleep>>>,
}

impl StreamTimers {
    pub fn new() -> Self {
        Self {
            sent_at: timer_now(),
            wants_heartbeats: false,
            heartbeat: None,
            retry: None,
        }
    }

    pub fn record_sent(&mut self) {
        self.sent_at = timer_now();
    }

    pub fn set_wants_heartbeats(&mut self, wants_heartbeats: bool) {
        self.wants_heartbeats = wants_heartbeats;
    }

    /// Schedules [`DueFrame::LeaderStatus`]. Later refusals do not postpone it.
    pub fn record_refusal(&mut self) {
        self.retry
            .get_or_insert_with(|| Box::pin(sleep_until(timer_now() + RETRY_PAUSE)));
    }

    /// Returns when the stream must send a frame. Safe to cancel.
    pub async fn frame_due(&mut self, may_repeat_status: bool) -> DueFrame {
        let (timer, due) = (&mut self.heartbeat, self.sent_at + HEARTBEAT_INTERVAL);
        let heartbeat = async {
            let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
            timer.as_mut().await;
            timer.as_mut().reset(due);
            timer.await;
        };
        let retry = OptionFuture::from(self.retry.as_mut().filter(|_| may_repeat_status));
        tokio::select! {
            biased;
            Some(()) = retry => {
                self.retry = None;
                DueFrame::LeaderStatus
            }
            () = heartbeat, if self.wants_heartbeats => DueFrame::Heartbeat,
            else => std::future::pending().await,
        }
    }
}
