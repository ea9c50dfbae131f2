//! The latest changes that may have ended a deadlock, for [`super::background_search`]. They are not replicated.

use std::collections::VecDeque;

use crate::id::{ClaimRef, Revision};

/// A search reads the changes every few milliseconds. If it misses some, its results are discarded and another search follows.
const CHANGES_MAX: usize = 16_384;

/// Claims that no longer wait or block others as they did: they ended, were granted, moved in their queues, got another
/// owner, or began their minimum hold. New claims are not listed, because they end no deadlock.
#[derive(Debug, Clone, Default)]
pub(crate) struct WaitChanges {
    /// The newest changes, oldest first.
    claims: VecDeque<ClaimRef>,
    end: ChangeMark,
}

/// A position in the changes of one table.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ChangeMark {
    /// The revision at which the table was loaded, because a snapshot skips changes.
    loaded_at: Revision,
    count: u64,
}

impl WaitChanges {
    pub(crate) fn of_loaded_table(loaded_at: Revision) -> Self {
        Self {
            claims: VecDeque::new(),
            end: ChangeMark {
                loaded_at,
                count: 0,
            },
        }
    }

    pub(crate) fn record(&mut self, claim: ClaimRef) {
        if self.claims.len() == CHANGES_MAX {
            self.claims.pop_front();
        }
        self.claims.push_back(claim);
        self.end.count += 1;
    }

    /// Records a change that can concern any claim, such as another limit of a semaphore.
    pub(crate) fn record_all(&mut self) {
        self.claims.clear();
        self.end.count += 1;
    }

    pub(crate) fn end(&self) -> ChangeMark {
        self.end
    }

    /// The claims that have changed since the mark. `None` if any claim may have.
    pub(crate) fn after(&self, mark: ChangeMark) -> Option<impl Iterator<Item = ClaimRef>> {
        let count = usize::try_from(self.end.count.checked_sub(mark.count)?).ok()?;
        let first = self.claims.len().checked_sub(count)?;
        (mark.loaded_at == self.end.loaded_at).then(|| self.claims.range(first..).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Seq, SessionId};

    fn claim(seq: usize) -> ClaimRef {
        ClaimRef {
            session: SessionId(1),
            seq: Seq(seq as u64),
        }
    }

    #[test]
    fn a_reader_gets_all_changes_or_learns_that_it_has_missed_some() {
        let mut changes = WaitChanges::default();
        let start = changes.end();
        (0..CHANGES_MAX).for_each(|seq| changes.record(claim(seq)));
        assert_eq!(changes.after(start).map(Iterator::count), Some(CHANGES_MAX));

        let full = changes.end();
        changes.record(claim(7));
        assert!(changes.after(start).is_none());
        assert_eq!(
            changes.after(full).map(Vec::from_iter),
            Some(vec![claim(7)])
        );

        let before_policy = changes.end();
        changes.record_all();
        changes.record(claim(8));
        assert!(changes.after(before_policy).is_none());

        let from_snapshot = WaitChanges::of_loaded_table(Revision(9));
        assert!(from_snapshot.after(start).is_none());
    }
}
