//! What is special in Rust, against a real sidecar. clients/conformance has what all languages share.
//! The server is `SIDELOCK_BIN`, or else `sidelock` in `PATH`.

mod closing;
mod election;
mod errors;
mod kit;
mod proxy;
mod reentrant;
mod release;
mod renewal;
mod server;
mod shop;
