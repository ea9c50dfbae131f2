//! The sidecar's HTTP API over real sockets.

mod bodies;
mod claims;
mod client_streams;
mod delegated_lists;
mod diagnostics;
mod disconnects;
mod durable;
mod events;
mod locks;
mod memory;
mod openapi;
mod owners;
mod paths;
mod protocol;
mod redis;
mod redis_answers;
mod redis_libraries;
mod redis_pipelines;
use sidelock_testkit::sidecar::refuser;
mod stream_outcomes;
mod support;
mod turns;
