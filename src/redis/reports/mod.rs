//! Metrics, spans and log lines about commands.

pub mod command_span;
pub mod refusals;
pub mod reply_recorder;
pub mod spans;
