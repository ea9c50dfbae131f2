//! Logs, metrics and traces.

pub mod names;

pub mod attribute_limits;
pub mod audit;
pub mod contention;
mod contention_window;
pub mod core_metrics;
pub mod exit_flush;
pub mod log_export;
mod log_rate_limit;
pub mod logs;
pub mod long_waits;
pub mod metrics_push;
pub mod otlp_config;
mod otlp_failure;
pub mod otlp_sender;
mod otlp_transport;
pub mod output;
pub mod panics;
pub mod propagation;
pub mod registry;
mod resource;
pub mod sidecar_metrics;
mod span_export;
mod span_presets;
mod token_bucket;
pub mod traces;
pub mod variables;
pub mod wait_budgets;
