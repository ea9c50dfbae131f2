//! The metrics of nodes and sidecars. Their names are in `names.rs`.

pub mod core_metrics;
pub mod metrics_push;
pub mod registry;
pub mod sidecar_metrics;
pub mod wait_budgets;
