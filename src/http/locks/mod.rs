//! The operations that sidecars and nodes both serve: all reads of locks, the check of a token, and the break of a lock.
//!
//! Each file of handlers lists its routes and its OpenAPI operations. A server implements [`LockBackend`].

pub mod action_bodies;
mod actions;
mod backend;
mod diagnostics;
mod history;
mod history_events;
mod lock_events;
mod lock_feeds;
mod openapi_params;
mod operations;
mod overview;
mod policies;
mod state;

pub use backend::{LockBackend, LockServer, ReadOutcome};
pub use lock_feeds::LockFeeds;
pub use openapi_params::ConsistencyParam;
pub use operations::{openapi, query_routes, routes};
pub use overview::{Panel, overview_panels};
pub use policies::no_policy;
