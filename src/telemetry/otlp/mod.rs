//! What the export of all signals shares: the `OTEL_` variables, connections and retries.

pub mod attribute_limits;
pub mod exit_flush;
pub mod otlp_config;
pub(crate) mod otlp_failure;
pub mod otlp_sender;
pub(crate) mod otlp_transport;
pub(crate) mod resource;
pub mod variables;
