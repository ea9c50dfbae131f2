//! The range of history records that the storage has got ahead of the table. `unstored_changes.rs` chooses them.

use crate::id::Revision;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EarlyRecords {
    after: Revision,
    pub(super) up_to: Revision,
}

impl EarlyRecords {
    pub(super) fn starting_after(after: Revision) -> Self {
        Self {
            after,
            up_to: after,
        }
    }

    pub(super) fn contains(self, revision: Revision) -> bool {
        self.after < revision && revision <= self.up_to
    }
}
