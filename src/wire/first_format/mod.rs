//! Reads the first format, which release 30decd0 wrote into data directories and state directories.
//!
//! That format has the same format numbers as the next one, so only the content tells them apart.

mod layouts;
mod messages;
mod renumber;

pub use messages::{
    batch_is_first, counters_are_first, decode_batch, decode_object, decode_state_record,
};
