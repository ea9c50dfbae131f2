//! Wakes clients that wait for a lock. No message travels between sidecars: each one watches the state of the lock, and so
//! also sees an expiry, or a release through the HTTP API. A message only makes a client try again, so one too many is harmless.

pub mod blocking;
pub mod subscriptions;
pub mod watchers;
