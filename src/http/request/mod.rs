//! Reads the parts of a request: names and parameters in its URI, the header `Accept`, and its body.

pub mod accept;
pub mod body;
pub mod query;
