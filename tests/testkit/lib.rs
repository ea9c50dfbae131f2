//! Code that several test programs and the micro-benchmarks share.

#[cfg(feature = "cluster")]
pub mod cluster;
pub mod environment;
pub mod faults;
pub mod retries;
#[cfg(feature = "sidecar")]
pub mod sidecar;
pub mod table;
