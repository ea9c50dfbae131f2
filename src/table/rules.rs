//! Selects the rules by which a command is applied.
//!
//! A log of the first format has entries whose results apps have seen, and which one node has stored while another has
//! still to apply them. So [`crate::command::Command::FirstFormat`] must give exactly the table that the first release got.
//! Its rules differ in these points:
//!
//! - A command does all of its work, however much that is. Only the held claims of an ended session end in parts.
//! - Whenever a claim ends, its queues are served from their beginning. This decides the order of tokens.
//! - After each refused try, deadlocks and the tries of other locks come first.
//! - History and kept replies have no priorities.
//! - A delegation that ends without a return leaves no note and no newest token.
//! - The tokens of forgotten locks are not tracked, so every token may be one of them.
//!
//! The first release had no way to set a policy, and no durable claims.

use crate::claim::ClaimInfo;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Rules {
    /// Those of the table's [`crate::version`].
    #[default]
    Current,
    FirstRelease,
}

impl Rules {
    pub(crate) fn are_first(self) -> bool {
        self == Self::FirstRelease
    }

    /// A bound on the work of a command, which the first release did not have. Callers may add to the result.
    pub(crate) fn bound(self, current: usize) -> usize {
        match self {
            Self::Current => current,
            Self::FirstRelease => usize::MAX / 2,
        }
    }

    /// The part of a claim's description that history and replies keep.
    pub(crate) fn recorded_info(self, info: ClaimInfo) -> ClaimInfo {
        match self {
            Self::Current => info,
            Self::FirstRelease => ClaimInfo {
                priority: 0,
                ..info
            },
        }
    }
}
