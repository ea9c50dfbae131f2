//! Whether this node stands for election, and whether it serves once it has won.

use std::collections::BTreeSet;

/// A reason not to start elections. The node still votes and stores entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ElectionHold {
    /// The node has not looked for a copy of its disk yet.
    CopyCheck,
    /// The node's settings do not let it lead.
    Settings,
}

pub(super) type ElectionHolds = BTreeSet<ElectionHold>;

/// When a leader may serve. Without the permit it only replicates its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ServingPermit {
    #[default]
    Always,
    InTerm(u64),
    Never,
}

impl ServingPermit {
    pub(super) fn covers(self, term: u64) -> bool {
        self == Self::Always || self == Self::InTerm(term)
    }
}
