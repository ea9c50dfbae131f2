//! The HTTP API of a sidecar: JSON and event streams in front of the trait `sidecar::service::Sidecar`.
//!
//! A request passes `sidelock_http::server`, `middleware`, a handler in `handlers`, and `middleware` again. Handlers parse with
//! `requests`, and build responses with `responses` and `sidelock_views`. The handlers that nodes have too are in
//! `sidelock_http::locks`, and reach the sidecar through `lock_backend`.

mod client_streams;
mod context;
mod handlers;
mod lock_backend;
mod metrics;
mod middleware;
mod openapi;
mod openapi_examples;
mod openapi_headers;
mod openapi_params;
mod origin;
mod pending_outcomes;
mod requests;
mod responses;
mod router;
mod serve;
mod spans;
mod stream_connection;
mod stream_outcomes;

pub use context::Config;
pub use metrics::collect_metrics;
pub use openapi::{openapi, openapi_text};
pub use requests::action_bodies::{ConsentRequestBody, RenewRequestBody};
pub use requests::app_body::AppRequestBody;
pub use requests::claim_body::ClaimRequestBody;
pub use responses::claims::ClaimBody;
pub use responses::sidecar::{DrainBody, ModeBody, StatusBody};
pub use router::router_and_probes;
pub use serve::serve;
pub use sidelock_http::server::Listener;
