//! The state of a drain in which no app has used its claims yet. The session is not renewed meanwhile, as after a kill.

use sidelock_platform::clock::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SilentDrain {
    /// With a state directory, the sidecar stops at this time, so that a next process can continue with the claims.
    Waiting { stop_at: Option<Instant> },
    /// That time has come.
    Over,
}

impl SilentDrain {
    pub(super) fn next_deadline(self) -> Option<Instant> {
        match self {
            Self::Waiting { stop_at } => stop_at,
            Self::Over => None,
        }
    }
}
