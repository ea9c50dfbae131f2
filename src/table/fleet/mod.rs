//! Which locks this cluster serves, if several clusters share the namespace. Such clusters are a *fleet*.
//!
//! Each lock belongs to one of 1,024 hash slots ([`hash_slot`]), and each slot is open at one cluster at most. A slot moves in
//! three log entries, which `moves.rs` applies:
//!
//! 1. The old cluster closes the slot: new claims are refused, delegations recalled, and earlier claims finish.
//! 2. The old cluster gives the slot away. This entry checks that nothing in the slot is in use, and fixes the destination and
//!    the new epoch.
//! 3. The new cluster opens the slot, if the epoch is greater than all that it has seen.
//!
//! If the operator's command stops in between, the slot is unavailable, but never open twice. Running the command again
//! finishes the move.

pub mod command;
mod draining;
pub mod hash_slot;
pub mod last_values;
mod membership;
mod moves;
pub mod placement;
