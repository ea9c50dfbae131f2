//! Authentication and authorization of sidecars, nodes and operators.

pub mod access;
pub mod access_watch;
mod authority_users;
mod certificate_watch;
mod credential;
pub mod issuer_keys;
pub mod jwt;
mod jwt_signature;
pub mod reconnect_passes;
pub mod rules;
pub(crate) mod stored_keys;
