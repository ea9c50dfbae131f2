//! Speaks the part of the Redis protocol that lock libraries use, so that their users need to change only a host name.
//!
//! Each key is a lock that a durable claim holds. The commands of a client run on a copy of the keys; then the difference is
//! applied in one step, if nothing that they have read has changed. See [`sidelock_table::command::Transaction`].

mod arguments;
mod caller;
mod command_span;
pub mod commands;
mod connection;
mod executor;
pub mod glob;
pub mod interpreter;
pub mod keyspace;
pub mod known_key;
mod libraries;
mod listing;
mod lua_values;
mod multi;
mod outcome;
mod pipeline;
mod recent;
mod refusals;
mod remembered_keys;
pub mod reply;
mod reply_recorder;
pub mod request;
pub mod script_cache;
mod script_call;
pub mod server;
mod server_info;
mod socket_loop;
mod spans;
mod step;
mod strings;
mod used_key;
mod value;
mod waiting;
