//! Every event stream of a sidecar also reports changes of its mode.

use std::sync::Arc;

use axum::response::Response;
use axum::response::sse::Event;
use futures::stream::{Stream, StreamExt, unfold};
use tokio_util::sync::CancellationToken;

use super::sidecar::ModeBody;
use sidelock_http::event_stream::{json_event, stream_response};
use sidelock_sidecar::service::ClusterScope;

/// Streams these events and the modes of `sidecar` until the events end or the server stops.
pub(crate) fn event_stream_response(
    sidecar: Arc<dyn ClusterScope>,
    events: impl Stream<Item = Event> + Send + 'static,
    shutdown: CancellationToken,
) -> Response {
    stream_response(mode_changes(sidecar).boxed(), events, shutdown)
}

/// An event for each change of the mode or its reason. These events have no `id`: a client that reconnects reads the
/// current mode from the response.
pub(crate) fn mode_changes(sidecar: Arc<dyn ClusterScope>) -> impl Stream<Item = Event> + Send {
    let status = sidecar.subscribe_mode();
    unfold((sidecar, status), |(sidecar, mut status)| async move {
        status.changed().await.ok()?;
        let event = json_event("mode", &ModeBody::from(&sidecar.mode_view()));
        Some((event, (sidecar, status)))
    })
}
