//! What the HTTP servers of sidecars, nodes and the injector have in common.

pub mod closure_bodies;
pub mod event_stream;
pub mod json;
pub mod json_object;
pub mod locks;
pub mod long_poll;
pub mod metrics;
pub mod openapi;
pub mod request;
pub mod route;
pub mod server;
