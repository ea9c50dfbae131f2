#![doc = include_str!("../README.md")]

mod acquire;
mod api_token;
mod block;
mod claim_request;
mod client;
mod client_stream;
mod connection;
mod connection_limit;
mod deprecated;
mod election;
mod error;
mod events;
mod hold;
mod http;
mod keep_alive;
mod keeper_thread;
mod lock;
mod lock_state;
mod mutex;
mod open_files;
mod outage;
mod outcomes;
mod pool;
mod race;
mod real_time;
mod request;
mod retired;
mod session;
mod sidecar;
mod task;
mod test_servers;
pub mod testing;
#[cfg(feature = "tls")]
mod tls;
mod warning;

pub use client::Client;
pub use deprecated::*;
pub use election::{Election, Observer};
pub use error::{ClaimSummary, LockError};
pub use lock::Lock;
pub use lock_state::{Holder, LockState};
pub use request::{Mode, Request, FOREVER};
