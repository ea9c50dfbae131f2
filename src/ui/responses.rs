//! Responses below `/ui`: the files of the page, and the event stream that keeps it up to date.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, header};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use futures::stream;
use serde_json::Value;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{MissedTickBehavior, interval};

use super::files::{HEADERS, find_file};
use super::trace_url::TraceUrl;
use sidelock_config::inert_text::escape_json;
use sidelock_platform::clock::{BootClock, Clock};

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the file for a path below `/ui`, if there is one.
pub fn file_response(path: &str) -> Option<Response> {
    let (media_type, bytes) = find_file(path.strip_prefix("/ui").unwrap_or(path))?;
    let mut response = Response::new(Body::from(Bytes::from_static(bytes)));
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(*name, HeaderValue::from_static(value));
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    Some(response)
}

/// Streams an event `overview` at once and then every second, until the client leaves or `closing` completes.
/// The stream keeps the permit as long as it lives.
pub fn overview_stream<F>(
    permit: OwnedSemaphorePermit,
    closing: impl Future<Output = ()> + Send + 'static,
    overview: impl Fn() -> F + Send + 'static,
) -> Response
where
    F: Future<Output = Value> + Send + 'static,
{
    let mut ticks = interval(UPDATE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let events = stream::unfold(
        (overview, ticks, permit),
        |(overview, mut ticks, permit)| async move {
            ticks.tick().await;
            let event = Event::default().event("overview");
            let mut data = overview().await;
            // The timeline must not depend on the clock of the reader's machine.
            data["unix_ms"] = BootClock.unix_ms().into();
            data["trace_url"] = TraceUrl::installed().into();
            let event = event.data(escape_json(&data.to_string()));
            Some((Ok::<_, Infallible>(event), (overview, ticks, permit)))
        },
    );
    let no_store = [(header::CACHE_CONTROL, "no-store")];
    (no_store, Sse::new(events.take_until(closing))).into_response()
}
