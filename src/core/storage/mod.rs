//! The disk of a node: Raft log, lock table and snapshots.

pub mod data_dir;
pub mod disk_delay;
pub mod disk_identity;
mod disk_thread;
mod durable_writer;
mod entry_cache;
pub mod error;
pub(crate) mod frames;
pub mod keys;
pub mod log_sizes;
pub mod log_store;
mod migration;
mod open_disk;
pub mod rocksdb_engine;
pub(crate) mod snapshot;
pub mod snapshot_file;
mod snapshot_install;
pub mod state_machine;
mod state_write;
pub(crate) mod stored_messages;
pub(crate) mod stored_table;
mod text_log;
pub mod vote_sync;
pub mod wal_check;
mod wal_loss;
mod wal_sync;
