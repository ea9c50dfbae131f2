//! Log lines, the audit trail, and their way out of the process.

pub mod audit;
pub mod log_export;
pub(crate) mod log_rate_limit;
pub mod logs;
pub mod output;
pub mod panics;
