//! Metrics, spans and log lines about commands.

pub(crate) mod client_modes;
pub mod command_span;
pub mod refusals;
pub mod reply_recorder;
pub mod spans;
