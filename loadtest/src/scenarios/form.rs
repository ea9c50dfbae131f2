//! The sizes in which the benchmark runs.

use std::time::Duration;

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Form {
    /// Half a minute, to see whether everything works.
    Smoke,
    /// About 15 minutes, for a comparison with the other services.
    Quick,
    /// About 145 minutes with all scenarios, including the long run of 20 minutes.
    Full,
}

impl Form {
    /// Scenarios that have not started after this time are skipped.
    pub fn bound(self) -> Duration {
        Duration::from_secs(match self {
            Self::Smoke => 3 * 60,
            Self::Quick => 22 * 60,
            Self::Full => 190 * 60,
        })
    }
}
