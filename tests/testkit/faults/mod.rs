//! Gray failures for real processes, in namespaces of their own. The test `gray` and `lockbench` share them, so they work
//! for any program.

pub mod cause;
pub mod host;
pub mod namespace;
pub mod rows;
pub mod site;
pub mod slow_syncs;
mod stderr;
