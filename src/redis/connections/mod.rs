//! The connection of one client: its socket and its state.

pub mod caller;
pub mod connection;
pub mod multi;
pub mod socket_loop;
