//! The HTTP API for operators, probes and scrapers, and the web page.

mod audit;
pub mod authorization;
mod backup;
mod clock_rate;
mod closures;
mod cluster;
mod cluster_status;
mod consistent_read;
pub mod context;
mod disk_gauges;
mod fleet;
mod lock_backend;
pub mod metrics;
pub mod openapi;
mod policies;
mod probes;
pub mod problem;
pub mod replay;
pub mod router;
mod routing;
mod rule_changes;
mod ui;
