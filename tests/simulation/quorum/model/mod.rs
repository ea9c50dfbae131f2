//! The reference model: what must be true of each claim at each moment, judged only by what its app has sent and received.
//! It uses no code of the lock table. Times are microseconds of simulated time.

mod breaks;
mod claim;
mod claims;

pub use claim::{Kind, ModelClaim, NEVER, Remainder, at_least_us, at_most_us};
pub use claims::{ClaimNumber, Model};
