//! The names of release 0.1.
#![allow(deprecated, reason = "this module implements them")]

use std::time::Duration;

use serde_json::Value;

use crate::{Lock, LockError, Request};

/// The name of [`Lock`] in release 0.1.
#[deprecated(note = "use `Lock`")]
pub type Held = Lock;

/// The name of [`LockError`] in release 0.1.
#[deprecated(note = "use `LockError`")]
pub type Error = LockError;

/// A [`Request`] with the methods of release 0.1. Not a type alias, because `all` has another signature.
#[deprecated(note = "use `Request`")]
#[derive(Debug, Clone)]
pub struct Want(Request);

impl Want {
    /// See [`Request::new`].
    pub fn one(name: &str) -> Self {
        Self(Request::new(name))
    }

    /// See [`Request::all`].
    pub fn all(names: &[&str]) -> Self {
        Self(Request::all(names.iter().copied()))
    }

    /// See [`Request::wait`].
    pub fn wait(self, time: Duration) -> Self {
        Self(self.0.wait(time))
    }

    /// See [`Request::ttl`].
    pub fn ttl(self, time: Duration) -> Self {
        Self(self.0.ttl(time))
    }

    /// See [`Request::field`].
    pub fn with(self, field: &str, value: impl Into<Value>) -> Self {
        Self(self.0.field(field, value))
    }
}

impl Default for Want {
    fn default() -> Self {
        Self(Request::empty())
    }
}

impl From<Want> for Request {
    fn from(want: Want) -> Self {
        want.0
    }
}
