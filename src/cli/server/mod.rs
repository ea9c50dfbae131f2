//! Commands that run until they are stopped.

pub mod core;
pub mod dev;
pub mod dev_process;
pub mod injector;
pub mod keeper;
pub mod listeners;
pub mod shutdown;
pub mod sidecar;
mod sidecar_memory;

mod dev_cluster;
mod local_api;
mod systemd;
mod unix_socket;
