//! The calls that differ between operating systems. No other folder knows which system it runs on.
//!
//! Linux has its own implementation, and macOS gets the portable one. The feature `portable` selects the latter on Linux too, so
//! that tests can run it there.

mod interface;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod portable;

pub use interface::{FileIdentity, OperatingSystem, Process};
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::Linux as Os;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::Portable as Os;
