//! How far the orderly stop of the sidecar has come.

use sidelock_platform::clock::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainStage {
    NotStarted,
    /// New claims are refused, and the session is renewed for those that hold.
    Renewing,
    /// No app has used its claims yet. The session is not renewed meanwhile, as after a kill. With a state directory, the
    /// sidecar stops at this time, so that a next process can continue with the claims.
    Silent(Option<Instant>),
    /// That time has come.
    Over,
}

impl DrainStage {
    pub fn has_started(self) -> bool {
        self != Self::NotStarted
    }

    pub fn next_deadline(self) -> Option<Instant> {
        match self {
            Self::Silent(stop_at) => stop_at,
            Self::NotStarted | Self::Renewing | Self::Over => None,
        }
    }
}
