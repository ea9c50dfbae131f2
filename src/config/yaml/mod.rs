//! Reads the YAML files that people write: options, access rules and policies.

mod brackets;
mod document;
mod fields;
mod merge_keys;
mod tree;

pub use document::Document;
pub use tree::{Node, Value};
