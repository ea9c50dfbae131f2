//! The command line, with a file for each command.

mod args;
mod entry;
mod exit;

mod certs;
mod completion;
mod drill;
mod durable;
mod healthcheck;
mod openapi;
mod operator;
mod run;
mod server;
mod ui;

mod claim;
mod layout;
mod page_args;
mod print;
mod scratch_dir;
mod sidecar_endpoint;
mod sourced_args;
mod tls_args;

pub use args::clap_command;
pub use entry::main;
