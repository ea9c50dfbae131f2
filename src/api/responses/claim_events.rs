//! The event stream of a claim, and the binding that ends the claim together with its stream.

use std::sync::Arc;

use axum::response::Response;
use axum::response::sse::Event;
use futures::stream::{StreamExt, iter, unfold};
use tokio_util::sync::CancellationToken;

use super::claims::{ClaimBody, event_name, has_ended};
use super::event_stream::event_stream_response;
use crate::stream_connection::StreamConnection;
use sidelock_http::event_stream::json_event;
use sidelock_sidecar::service::{Binding, ClaimError, ClaimEvent, Sidecar};
use sidelock_table::id::ClaimId;

/// Reports to the sidecar when and how the stream of a claim has ended.
pub(crate) struct ClaimBinding {
    sidecar: Arc<dyn Sidecar>,
    claim_id: ClaimId,
    connection: StreamConnection,
    kind: Binding,
    /// Whether the stream has begun. Before that, no client knows the claim.
    is_bound: bool,
    has_claim_ended: bool,
}

impl ClaimBinding {
    /// Binds an existing claim until this is dropped.
    pub(crate) fn existing(
        sidecar: &Arc<dyn Sidecar>,
        claim_id: &ClaimId,
        connection: StreamConnection,
        kind: Binding,
    ) -> Result<Self, ClaimError> {
        sidecar.bind_stream(claim_id, kind)?;
        let mut binding = Self::new(sidecar, claim_id, connection);
        (binding.kind, binding.is_bound) = (kind, true);
        Ok(binding)
    }

    /// Prepares the binding of a claim that does not exist yet. The claim ends if this is dropped before `bind`.
    pub(crate) fn new(
        sidecar: &Arc<dyn Sidecar>,
        claim_id: &ClaimId,
        connection: StreamConnection,
    ) -> Self {
        Self {
            sidecar: sidecar.clone(),
            claim_id: claim_id.clone(),
            connection,
            kind: Binding::KeepsAlive,
            is_bound: false,
            has_claim_ended: false,
        }
    }

    /// Ends the binding of a claim that has ended. Unbinding it would only load its tombstone.
    pub(crate) fn finish(mut self) {
        self.has_claim_ended = true;
    }

    /// Binds the claim once it exists.
    pub(crate) fn bind(&mut self) -> Result<(), ClaimError> {
        self.sidecar.bind_stream(&self.claim_id, self.kind)?;
        self.is_bound = true;
        Ok(())
    }
}

impl Drop for ClaimBinding {
    fn drop(&mut self) {
        if self.has_claim_ended {
            return;
        }
        let closed_by_app = !self.is_bound || self.connection.is_closed_by_app();
        self.sidecar
            .unbind_stream(&self.claim_id, self.kind, closed_by_app);
    }
}

struct ClaimEvents {
    sidecar: Arc<dyn Sidecar>,
    claim_id: ClaimId,
    after: Option<u64>,
    has_ended: bool,
    _binding: Option<ClaimBinding>,
}

/// Streams the events after revision `after`. With `None`, the first event is the current state.
pub(crate) fn claim_events_response(
    sidecar: Arc<dyn Sidecar>,
    claim_id: ClaimId,
    after: Option<u64>,
    binding: Option<ClaimBinding>,
    shutdown: CancellationToken,
) -> Response {
    let cluster = sidecar.part_with_claim(&claim_id);
    let events = ClaimEvents {
        sidecar: sidecar.clone(),
        claim_id,
        after,
        has_ended: false,
        _binding: binding,
    };
    let events = unfold(events, |mut events| async move {
        let next = events.next().await?;
        Some((iter(next), events))
    });
    event_stream_response(cluster.unwrap_or(sidecar), events.flatten(), shutdown)
}

impl ClaimEvents {
    /// The next events; `None` after the last one.
    async fn next(&mut self) -> Option<Vec<Event>> {
        if self.has_ended {
            return None;
        }
        let events = self.sidecar.claim_events(&self.claim_id, self.after).await;
        // An error means that the sidecar no longer remembers the claim.
        let events = events.ok().filter(|events| !events.is_empty())?;
        Some(events.iter().map(|event| self.convert(event)).collect())
    }

    fn convert(&mut self, event: &ClaimEvent) -> Event {
        self.after = Some(event.revision);
        self.has_ended = has_ended(event.view.state);
        let name = event_name(event.kind, event.view.state);
        json_event(name, &ClaimBody::from(&event.view)).id(event.revision.to_string())
    }
}
