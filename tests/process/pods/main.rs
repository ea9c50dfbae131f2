//! Sidecars as real processes that stop, restart, lose their network or are paused.

mod cached;
mod client_streams;
mod cuts;
mod delegations;
mod drain;
mod durable;
mod hot_locks;
mod members;
mod net;
mod overload;
mod restart;
