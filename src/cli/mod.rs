//! The command line, with a file for each command.

mod args;
mod entry;
mod exit;

mod certs;
mod completion;
mod drill;
mod durable;
mod healthcheck;
mod keeper;
mod openapi;
mod operator;
mod run;
mod server;
mod ui;

mod answers;
mod claim;
mod client;
mod connection_advice;
mod layout;
mod page_args;
mod print;
mod sourced_args;
mod staleness;
mod tls_args;

pub use args::clap_command;
pub use entry::main;
