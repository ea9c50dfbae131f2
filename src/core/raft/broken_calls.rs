//! Notes to which nodes Raft's calls have ended with an error. The health checks are too few to show quickly that a link loses a
//! part of its calls.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Clones share the notes.
#[derive(Debug, Clone, Default)]
pub struct BrokenCalls(Arc<Mutex<BTreeSet<u64>>>);

impl BrokenCalls {
    pub(super) fn record(&self, target: u64) {
        self.targets().insert(target);
    }

    /// The Raft ids since the last call.
    pub fn take(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.targets())
    }

    fn targets(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
