//! Generates load and measures latency, fairness and resource use.

pub mod fairness;
pub mod histogram;
pub mod load;
pub mod outcome;
pub mod plan;
pub mod probe;
pub mod schedule;
pub mod scrape;
pub mod spread;
pub mod usage;
pub mod worker;
