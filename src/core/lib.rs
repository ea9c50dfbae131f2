//! A core node: it replicates the lock table with Raft, serves sidecars, and answers operators.

pub mod admin;
pub mod auth;
pub mod backup;
pub mod entries;
pub mod leadership;
mod lifecycle;
mod listeners;
pub mod membership;
pub mod node;
mod node_config;
pub mod raft;
pub mod raft_codec;
pub mod raft_types;
pub mod reads;
pub mod replay_server;
pub mod replica;
mod reports;
mod runtimes;
pub mod settings;
pub mod storage;
pub mod streams;
pub mod timings;
pub mod tunnels;

pub use admin::openapi::openapi_text;
pub use admin::router::api_paths;
