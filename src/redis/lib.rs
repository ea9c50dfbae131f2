//! Speaks the part of the Redis protocol that lock libraries use, so that their users need to change only a host name.
//!
//! Each key is a lock that a durable claim holds. The commands of a client run on a copy of the keys; then the difference is
//! applied in one step, if nothing that they have read has changed. See [`sidelock_table::command::Transaction`].

pub mod commands;
mod connections;
pub mod keys;
mod libraries;
pub mod lua;
mod pipeline;
pub mod protocol;
mod recent;
mod reports;
pub mod server;
mod transactions;
mod waiting;
