//! The metrics of nodes and sidecars. Their names are in `names.rs`.

pub mod class_metrics;
mod class_selection;
pub mod core_metrics;
pub mod metrics_push;
pub mod registry;
pub mod sidecar_metrics;
pub mod wait_budgets;
