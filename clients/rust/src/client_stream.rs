//! The event stream to which claims are bound. When it closes, the sidecar ends those claims and cancels its waits.

use std::future::Future;
use std::sync::Arc;

use tokio::sync::watch;

use crate::error::end_reason;
use crate::events::Events;
use crate::outcomes::Outcomes;
use crate::race::race;
use crate::sidecar::Sidecar;
use crate::LockError;

/// Without `require-renewals`, a frozen process would keep its locks, because its stream stays open.
const PREFERENCES: &str = "Prefer: require-renewals, stream-outcomes\r\n";

/// Dropping this closes the stream, so each call that waits on it has a reference.
#[derive(Debug)]
pub(crate) struct ClientStream {
    pub(crate) client_id: String,
    /// `None` at a sidecar before 0.7.0.
    pub(crate) outcomes: Option<Arc<Outcomes>>,
    open: watch::Sender<()>,
}

/// Gets the reports of a stream.
pub(crate) trait Listener {
    fn claim_ended(&self, claim_id: &str, reason: &str);
    /// Also called if the reader is dropped.
    fn stream_ended(&self, client_id: &str);
    /// Unlike a stream that this crate has closed.
    fn stream_broke(&self);
}

impl ClientStream {
    /// Also returns the task that reads the stream.
    pub(crate) async fn open(
        sidecar: &Sidecar,
        client_id: String,
        listener: impl Listener,
    ) -> Result<(Self, impl Future<Output = ()>), LockError> {
        let events = sidecar.events(&format!("/v1/clients/{client_id}/events"), PREFERENCES).await;
        let events = events.map_err(|error| if error.is_not_found() { too_old(sidecar) } else { error })?;
        let outcomes = events.has_applied("stream-outcomes").then(Arc::default);
        let reader = Reader { events, client_id: client_id.clone(), outcomes: outcomes.clone(), listener };
        let (open, mut dropped) = watch::channel(());
        let read = race(async move { dropped.changed().await.unwrap_or_default() }, reader.run());
        Ok((Self { client_id, outcomes, open }, read))
    }

    pub(crate) async fn ended(&self) {
        self.open.closed().await;
    }
}

fn too_old(sidecar: &Sidecar) -> LockError {
    let detail = format!("the sidecar at {} is older than 0.2.0, and must be upgraded", sidecar.url);
    LockError::new("sidecar-unreachable", detail, false)
}

struct Reader<L: Listener> {
    events: Events,
    client_id: String,
    outcomes: Option<Arc<Outcomes>>,
    listener: L,
}

impl<L: Listener> Reader<L> {
    async fn run(mut self) {
        while let Some(event) = self.events.next().await {
            if let (Some(claim_id), Some(reason)) = (event["claim_id"].as_str(), end_reason(&event)) {
                self.listener.claim_ended(claim_id, reason);
            } else if let Some(outcomes) = &self.outcomes {
                outcomes.deliver(event);
            }
        }
        self.listener.stream_broke();
    }
}

/// However the reader ends, no call waits for ever. The listener comes first, so that the calls find a new stream.
impl<L: Listener> Drop for Reader<L> {
    fn drop(&mut self) {
        self.listener.stream_ended(&self.client_id);
        self.outcomes.iter().for_each(|outcomes| outcomes.end());
    }
}
