//! The apps. They call the lock manager of a pod as the HTTP API and the Redis port do, and enter what they are told into the
//! [reference model](crate::model).

mod breaker;
pub mod call;
mod claimant;
mod context;
pub mod plan;
mod reader;
mod redis_client;
mod scheduler;
mod single_calls;
pub mod workload;

pub use context::Interest;
pub use scheduler::Apps;
