//! What each command does. The commands about a connection are in `connections`.

pub mod glob;
pub mod key_commands;
pub(crate) mod listing;
pub(crate) mod server_info;
pub(crate) mod strings;
