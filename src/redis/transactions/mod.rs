//! Turns a command, a script or a `MULTI` block into one transaction of the cluster.

pub mod executor;
pub mod outcome;
pub mod step;
