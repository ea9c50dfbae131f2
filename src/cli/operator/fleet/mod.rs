//! `sidelock fleet`: several clusters that share one namespace. The command talks to the leader of each cluster. It has no state
//! of its own: if it is interrupted, running it again finishes what it has begun.

pub mod add;
mod clusters;
mod command;
mod moves;
pub mod options;
mod progress;
mod rules;
mod status;

pub use command::{Args, run};
