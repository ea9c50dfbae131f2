//! Runs one system during one gray failure.

pub mod etcd;
mod load;
pub mod sidelock;

pub use load::measure;
