//! Sends the requests of operators to the clusters that they concern. Each command answers for the whole fleet, or names the
//! clusters that it does not cover. The command line calls each cluster itself, with the operator's certificate: that also
//! works with clusters that do not trust each other's nodes.

pub mod coverage;
pub mod lock_endpoint;
pub mod targets;
