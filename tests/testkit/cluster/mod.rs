//! Real nodes, sidecar processes and disks.

pub mod binary;
pub mod http;
pub mod panics;
pub mod pod;
pub mod ports;
pub mod processor;
pub mod proxied_node;
pub mod storage;
pub mod test_cluster;
