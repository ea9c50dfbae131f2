//! Traces: creates, propagates and exports spans.

pub mod long_waits;
pub mod propagation;
pub(crate) mod span_export;
pub(crate) mod span_presets;
pub mod traces;
