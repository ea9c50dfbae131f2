//! A stream that gets no new claims, but must stay open for the claims that it has.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client_stream::ClientStream;
use crate::hold::Hold;
use crate::real_time::timeout;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct RetiredStream {
    stream: Arc<ClientStream>,
    /// Each with whether it was granted at the retirement. A renewal may have bound such a claim to the stream.
    holds: Vec<(bool, Arc<Hold>)>,
}

impl RetiredStream {
    pub(crate) fn new(stream: Arc<ClientStream>, holds: impl Iterator<Item = Arc<Hold>>) -> Self {
        Self { stream, holds: holds.map(|hold| (hold.is_granted(), hold)).collect() }
    }

    /// Completes when the sidecar has ended the stream, or no claim on it waits, is held, or has a deadline in the future.
    /// A call that waits for a durable claim keeps the stream open by its own reference.
    pub(crate) async fn close_when_unused(self) {
        while self.is_needed() && timeout(CHECK_INTERVAL, self.stream.ended()).await.is_err() {}
    }

    fn is_needed(&self) -> bool {
        let mut on_stream =
            self.holds.iter().filter(|(was_granted, hold)| *was_granted || hold.may_use(&self.stream.client_id));
        on_stream.any(|(_, hold)| !hold.is_over() || hold.is_granted() && Instant::now() < hold.deadline())
    }
}
