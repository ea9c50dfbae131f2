//! Logs, metrics and traces.

pub mod names;

pub mod blame;
pub mod contention;
mod contention_window;
mod hold_periods;
pub mod logging;
pub mod metrics;
pub mod otlp;
pub mod spans;
mod token_bucket;
