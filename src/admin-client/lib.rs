//! The HTTP client of the command line, the keeper and the nodes. [`Client`] calls one server, `cluster` chooses among the
//! nodes of a cluster, `fleet` calls all clusters, and `lock_client` follows a lock to its cluster.

mod answer;
mod client;
pub mod cluster;
mod connection_advice;
mod error;
pub mod exit;
pub mod fleet;
pub mod lock_client;
pub mod staleness;

pub use answer::{Page, parse, parse_all};
pub use client::{Client, REQUEST_TIMEOUT, SIDECAR_URL_DEFAULT, ServerKind, encode_path_segment};
pub use error::ClientError;
