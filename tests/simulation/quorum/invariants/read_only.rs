//! A sidecar in read-only mode grants no claims.

use sidelock::platform::clock::Instant;
use sidelock::sidecar::lock_manager::state::LockManager;
use sidelock::sidecar::service::SidecarMode;

/// Checks one sidecar after each change.
#[derive(Debug, Default)]
pub struct ReadOnlyCheck {
    /// The number of granted claims at the last check.
    granted: u64,
}

impl ReadOnlyCheck {
    /// Must follow every change of the lock manager.
    pub fn check(&mut self, manager: &LockManager, now: Instant) -> Result<(), String> {
        self.update(
            manager.mode(now),
            manager.status_view(now, std::iter::empty()).granted,
        )
    }

    fn update(&mut self, mode: SidecarMode, granted: u64) -> Result<(), String> {
        let before = std::mem::replace(&mut self.granted, granted);
        match mode {
            SidecarMode::ReadOnly if granted > before => Err(format!(
                "the sidecar is read-only but has granted {} claims",
                granted - before
            )),
            SidecarMode::ReadOnly | SidecarMode::Normal | SidecarMode::Jeopardy => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_in_read_only_mode_is_an_error() {
        let mut check = ReadOnlyCheck::default();
        check
            .update(SidecarMode::Normal, 1)
            .expect("a grant in normal mode");
        check
            .update(SidecarMode::ReadOnly, 1)
            .expect("no new grant");
        check.update(SidecarMode::ReadOnly, 0).expect("a release");
        check
            .update(SidecarMode::ReadOnly, 1)
            .expect_err("a grant in read-only mode");
    }
}
