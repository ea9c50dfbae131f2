//! The replicated lock table: a deterministic state machine. [`Table::apply`] changes it with one command and returns
//! the reply and the effects.
//!
//! This package has no clock, no I/O, no randomness and no hash maps, so equal logs give equal tables on every node.

pub mod apply;
mod checksum;
pub mod claim;
pub mod collections;
pub mod command;
pub mod deadlock;
pub mod delegation;
pub mod durable;
pub mod duration;
pub mod effect;
pub mod fleet;
pub mod id;
pub mod invariants;
pub mod lock_class;
mod message_bytes;
mod newer_fields;
pub mod refusal;
pub mod reply;
mod rules;
pub mod state;
pub mod team;
pub mod token_floor;
pub mod version;
pub mod views;

pub use self::state::lock_table::Table;
pub use command::Command;
pub use durable::grant_stage::GrantStage;
pub use effect::Effect;
pub use reply::Reply;
