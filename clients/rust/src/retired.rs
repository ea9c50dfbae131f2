//! A stream that gets no new claims, but must stay open for the claims that it has.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::hold::Hold;
use crate::real_time::timeout;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct RetiredStream {
    client_id: String,
    /// Dropping this closes the stream.
    open: oneshot::Sender<()>,
    /// Each with whether it was granted at the retirement. A renewal may have bound such a claim to the stream.
    holds: Vec<(bool, Arc<Hold>)>,
}

impl RetiredStream {
    pub(crate) fn new(client_id: String, open: oneshot::Sender<()>, holds: impl Iterator<Item = Arc<Hold>>) -> Self {
        Self { client_id, open, holds: holds.map(|hold| (hold.is_granted(), hold)).collect() }
    }

    /// Completes when the sidecar has ended the stream, or no claim on it waits, is held, or has a deadline in the future.
    pub(crate) async fn close_when_unused(mut self) {
        while self.is_needed() && timeout(CHECK_INTERVAL, self.open.closed()).await.is_err() {}
    }

    fn is_needed(&self) -> bool {
        let mut on_stream =
            self.holds.iter().filter(|(was_granted, hold)| *was_granted || hold.may_use(&self.client_id));
        on_stream.any(|(_, hold)| !hold.is_over() || hold.is_granted() && Instant::now() < hold.deadline())
    }
}
