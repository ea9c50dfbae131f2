//! Real nodes, sidecars and disks. Every cluster of a test comes from the [`builder`].

pub mod binary;
pub mod builder;
pub mod certificates;
pub mod child;
pub mod claims;
pub mod http;
pub mod live_copy;
pub mod node_api;
pub mod panics;
pub mod pod;
pub mod ports;
mod process;
pub mod processor;
pub mod proxy;
pub mod redis;
pub mod sidecars;
pub mod storage;
pub mod test_cluster;
pub mod token_signer;
pub mod wait;
