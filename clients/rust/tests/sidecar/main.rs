//! What is special in Rust, against a real sidecar. clients/conformance has what all languages share.
//! The server is `SIDELOCK_BIN`, for which .cargo/config.toml sets a default.

mod closing;
#[cfg(target_os = "linux")]
mod dead_connections;
mod election;
mod errors;
mod https;
mod kit;
mod outcomes;
mod proxy;
mod reentrant;
mod relay;
mod release;
mod renewal;
mod server;
mod shop;
#[cfg(target_os = "linux")]
mod waiters;
