//! Sidelock: distributed locks for any service, in any language, over `http://localhost:5625`.
//!
//! A claim travels from the HTTP API (`api`) through the sidecar (`sidecar`) to the leader of the cluster (`core`), which
//! applies it to the lock table (`table`). docs/internals/architecture.md follows this path file by file.
//!
//! This crate and those that it re-exports are internal to the server: their paths and types may change in any release. The
//! Rust API of Sidelock is the crate `sidelock-client`, in `clients/rust`.

pub mod cli;

pub use sidelock_admin_client as admin_client;
pub use sidelock_api as api;
pub use sidelock_config as config;
pub use sidelock_core as core;
pub use sidelock_fleet as fleet;
pub use sidelock_http as http;
pub use sidelock_injector as injector;
pub use sidelock_keeper as keeper;
pub use sidelock_leader as leader;
pub use sidelock_mutants as mutants;
pub use sidelock_platform as platform;
pub use sidelock_queries as queries;
pub use sidelock_redis as redis;
pub use sidelock_sidecar as sidecar;
pub use sidelock_table as table;
pub use sidelock_telemetry as telemetry;
pub use sidelock_timers as timers;
pub use sidelock_tls as tls;
pub use sidelock_ui as ui;
pub use sidelock_views as views;
pub use sidelock_wire as wire;
