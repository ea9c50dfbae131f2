//! The Redis protocol: requests, their arguments, and replies.

pub(crate) mod arguments;
pub mod reply;
pub mod request;
