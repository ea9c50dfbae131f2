//! Routes as data, so that each server adds its own middleware, and tests can list them.

use std::sync::Arc;

use axum::routing::MethodRouter;

/// A path, what it returns, and its methods. `S` is the state of the server.
pub type Route<S> = (&'static str, ResponseFormat, MethodRouter<Arc<S>>);

/// The media types that a route returns. A sidecar rejects a request that accepts none of them before the handler runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseFormat {
    Json,
    Events,
    JsonOrEvents,
    /// Pages and texts, whatever the client accepts.
    Any,
}
