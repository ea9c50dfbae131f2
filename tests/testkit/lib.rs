//! Code that several test programs and the micro-benchmarks share.

#[cfg(feature = "cluster")]
pub mod cluster;
pub mod faults;
#[cfg(feature = "sidecar")]
pub mod sidecar;
pub mod table;
