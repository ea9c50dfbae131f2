//! Version numbers, and the earlier releases whose servers this one works with.

use std::fmt;

/// The version of this program, without its commit.
pub const CURRENT: &str = env!("CARGO_PKG_VERSION");

/// The older of the two previous releases. Nodes, sidecars and commands have no fallbacks for servers before it.
pub const OLDEST_SUPPORTED: Release = Release([0, 5, 0]);

/// Major, minor and patch number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release([u16; 3]);

impl Release {
    /// Ignores a suffix, as in `0.4.0 (edb67f6)` or `0.6.0-rc.1`.
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split([' ', '-', '+']).next()?.splitn(3, '.');
        let mut next = || numbers.next()?.parse::<u16>().ok();
        Some(Self([next()?, next()?, next()?]))
    }

    pub fn is_supported(self) -> bool {
        self >= OLDEST_SUPPORTED
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// The message about a server before [`OLDEST_SUPPORTED`]. `server` is its subject, such as "node 2".
pub fn too_old(server: &str) -> String {
    format!(
        "{server} runs a release before {OLDEST_SUPPORTED}, which Sidelock {CURRENT} does not work with: upgrade in steps of at most two releases, and finalize each step"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_three_numbers_and_compare_as_such() {
        let release = |text| Release::parse(text).unwrap();
        assert_eq!(release("0.4.0 (edb67f6)").to_string(), "0.4.0");
        assert!(release("0.10.0-rc.1") > release("0.9.7"));
        assert!(release(CURRENT).is_supported() && !release("0.4.9").is_supported());
        for text in ["", "1.2", "1.2.3.4", "v1.2.3", "1.2.65536", "1.2.3\"}"] {
            assert_eq!(Release::parse(text), None, "{text}");
        }
    }
}
