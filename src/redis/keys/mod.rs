//! Keys and values: the copy on which commands run, and what the sidecar knows about the originals.

pub mod keyspace;
pub mod known_key;
pub(crate) mod remembered_keys;
pub(crate) mod used_key;
pub(crate) mod value;
