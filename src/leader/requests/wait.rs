//! What a request can wait for.

use sidelock_platform::clock::Instant;
use sidelock_table::effect::Effect;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::id::{ClaimRef, LockName};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Watched {
    Lock(LockName),
    /// A durable claim.
    Claim(ClaimRef),
    /// The history of all locks.
    History,
    /// A closing hash slot.
    Slot(HashSlot),
}

impl Watched {
    pub fn changed_by(effect: &Effect) -> Option<Self> {
        match effect {
            Effect::LockChanged { lock, .. } => Some(Self::Lock(lock.clone())),
            Effect::DurableChanged(claim) => Some(Self::Claim(*claim)),
            Effect::ClosingSlotChanged(slot) => Some(Self::Slot(*slot)),
            _ => None,
        }
    }
}

/// The driver begins to watch before it applies another entry, so that it misses no change.
#[derive(Debug)]
pub struct Wait {
    /// A change of it ends the wait early.
    pub subject: Watched,
    pub until: Instant,
    /// The driver sends these events to their sessions first.
    pub events: Vec<Effect>,
}

impl Wait {
    pub fn new(subject: Watched, until: Instant) -> Self {
        Self {
            subject,
            until,
            events: Vec::new(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitEnd {
    Changed,
    /// The time is over, or this node has stopped serving.
    Unchanged,
    /// The wait did not begin.
    TooManyWatchers,
}
