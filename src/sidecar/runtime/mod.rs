//! Runs the lock manager: clock, tasks, streams, and the calls of the HTTP API.

pub mod drain;
pub mod drain_state;
pub mod driver;
mod ended_waits;
mod held_frames;
pub mod requests;
mod saved_responses;
mod simulated_outage;
pub mod telemetry;
