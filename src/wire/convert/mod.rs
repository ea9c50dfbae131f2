//! Converts protobuf messages to the types of the lock table and back. Errors name the invalid field.
//!
//! Encoding borrows and cannot fail (`From<&T>`). Decoding consumes and can fail (`TryFrom`). Replies and events do
//! not contain the session, so the functions for them take it as an argument.
//!
//! A conversion that copies fields lists them once, with [`crate::convert_struct!`] or [`crate::convert_oneof!`].

mod claim;
mod consent;
mod contention;
mod deadlock;
mod delegation;
mod diagnostics;
pub mod disk;
pub mod durable;
pub mod error;
mod event;
pub mod field;
pub mod fleet;
mod macros;
pub mod policy;
mod read;
mod reply;
mod request;
mod transaction;

pub use error::{ConvertError, FieldProblem};
pub use event::{decode_event, encode_event};
pub use field::{Field, micros, page_limit, zero_if_none};
pub use reply::{
    NodeAnswer, decode_operation_reply, decode_renewal_reply, encode_applied_reply,
    encode_operation_reply, encode_renewal_reply, operation_not_leader, renewal_not_leader,
};
