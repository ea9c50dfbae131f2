//! Server-sent events. Every stream sends a comment every 2 s, so that both sides notice a broken connection.

use std::convert::Infallible;

use axum::http::header;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::stream::{BoxStream, Stream, StreamExt, unfold};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use sidelock_config::limits;
use sidelock_table::id::Revision;
use sidelock_views::json_values::with_json_data;
use sidelock_views::problem::Problem;

/// An event with JSON data.
pub fn json_event(name: &str, data: &impl Serialize) -> Event {
    with_json_data(Event::default().event(name), data)
}

/// Reports the first failure of an outage as an event `unavailable`. Its id lets the client continue after `last`.
pub fn outage_event(
    is_reported: &mut bool,
    problem: &Problem,
    path: &str,
    trace_id: &str,
    last: Revision,
) -> Option<Event> {
    if std::mem::replace(is_reported, true) {
        return None;
    }
    let event = json_event("unavailable", &problem.body(path, trace_id));
    Some(event.id(last.0.to_string()))
}

/// Streams these events and the changes of the server's mode until the events end or the server stops.
pub fn stream_response(
    modes: BoxStream<'static, Event>,
    events: impl Stream<Item = Event> + Send + 'static,
    shutdown: CancellationToken,
) -> Response {
    let streams = (events.boxed(), modes);
    let merged = unfold(streams, |(mut events, mut modes)| async move {
        let event = tokio::select! {
            // After the last event, the stream ends, also if the mode has just changed.
            biased;
            event = events.next() => event?,
            Some(event) = modes.next() => event,
        };
        Some((Ok::<_, Infallible>(event), (events, modes)))
    });
    let stream = Sse::new(merged.take_until(shutdown.cancelled_owned()));
    let keep_alive = KeepAlive::new().interval(limits::SSE_COMMENT_INTERVAL);
    (
        [(header::CACHE_CONTROL, "no-store")],
        stream.keep_alive(keep_alive),
    )
        .into_response()
}
