//! A core node: it replicates the lock table with Raft, serves sidecars, and answers operators.

pub mod admin;
pub mod auth;
pub mod backup;
pub mod leadership;
mod lifecycle;
mod listeners;
pub mod membership;
pub mod node;
mod node_config;
pub mod raft;
pub mod raft_codec;
pub mod raft_types;
pub mod replay_server;
mod runtimes;
pub mod sessions;
pub mod settings;
pub mod storage;
pub mod timings;
pub mod tunnels;

pub use admin::openapi::openapi_text;
pub use admin::router::api_paths;
