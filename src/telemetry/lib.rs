//! Logs, metrics and traces.

pub mod names;

pub mod contention;
mod contention_window;
pub mod logging;
pub mod metrics;
pub mod otlp;
pub mod spans;
mod token_bucket;
