//! Traces and metrics of real processes at an OTLP collector.

mod answers;
mod collector;
mod logs;
mod metrics;
mod processes;
mod propagation;
mod redis_refusals;
mod secrets;
mod tls;
mod traces;
mod variables;
