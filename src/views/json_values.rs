//! Values that the JSON of several resources has in common.

use std::borrow::Cow;

use axum::response::sse::Event;
use serde::Serialize;

use sidelock_config::inert_text::{escape_json, escape_serialized};
use sidelock_table::claim::EndCause;

/// The `state` of a lock.
pub fn lock_state_name(held: bool, closed: bool) -> &'static str {
    match (held, closed) {
        (true, _) => "held",
        (false, true) => "closed",
        (false, false) => "free",
    }
}

/// The `cause` in a history record.
pub fn end_cause_name(cause: EndCause) -> &'static str {
    match cause {
        EndCause::Released => "released",
        EndCause::Cancelled => "cancelled",
        EndCause::LeaseExpired => "lease-expired",
        EndCause::StreamClosed => "stream-closed",
        EndCause::GrantTooLate => "grant-too-late",
        EndCause::SessionExpired => "session-expired",
        EndCause::SessionClosed => "session-closed",
        EndCause::Broken => "broken",
        EndCause::MaxHold => "max-hold",
        EndCause::ClusterRestored => "cluster-restored",
        EndCause::Deadlock => "deadlock",
    }
}

/// The body of a response, which is safe to print on a terminal.
pub fn json_bytes(body: &impl Serialize) -> Vec<u8> {
    // Most claims take less than half of it.
    let mut bytes = Vec::with_capacity(512);
    serde_json::to_writer(&mut bytes, body).expect("text and numbers always become JSON");
    match escape_serialized(&bytes) {
        Cow::Owned(escaped) => escaped,
        Cow::Borrowed(_) => bytes,
    }
}

/// Adds data to an event, like [`json_bytes`].
pub fn with_json_data(event: Event, data: &impl Serialize) -> Event {
    let json = serde_json::to_string(data).expect("text and numbers always become JSON");
    event.data(escape_json(&json))
}
