//! Mutual TLS between sidecars and nodes, and the identities in their certificates. `core::auth` decides what an identity
//! may do.

pub mod address_book;
pub mod certificate_authority;
pub mod chain;
pub mod connection;
pub mod connector;
pub mod credentials;
pub mod dispatcher;
pub mod http_client;
pub mod http_resolver;
pub mod identity;
pub mod learned_authorities;
pub mod listener;
pub mod node_mark;
pub mod pem;
pub mod public_roots;
mod resolver;
mod rustls_config;
pub mod trust;

pub use self::rustls_config::TlsError;
