//! The versions of sidecars. A version belongs to a stream, because a session can outlive an upgrade of its sidecar.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use tonic::metadata::MetadataMap;

use sidelock_config::releases::Release;
use sidelock_wire::VERSION_HEADER;

/// Releases that get their own series in a metric. A sidecar can state any number.
const RELEASE_LABELS_MAX: usize = 16;

/// Keeps none of the sidecar's own text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SidecarVersion {
    #[default]
    Unreported,
    Reported(Release),
    /// Not a version number, or too rare for a label.
    Other,
}

impl SidecarVersion {
    pub fn of_headers(headers: &MetadataMap) -> Self {
        let Some(header) = headers.get(VERSION_HEADER) else {
            return Self::Unreported;
        };
        let release = header.to_str().ok().and_then(Release::parse);
        release.map_or(Self::Other, Self::Reported)
    }
}

impl fmt::Display for SidecarVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreported => f.write_str("before-0.5.0"),
            Self::Reported(release) => write!(f, "{release}"),
            Self::Other => f.write_str("other"),
        }
    }
}

/// The number of sidecars for each label of the metric. The rarest releases count as [`SidecarVersion::Other`].
pub fn count_by_label(versions: Vec<SidecarVersion>) -> Vec<(String, u64)> {
    let mut counts = BTreeMap::<SidecarVersion, u64>::new();
    for version in versions {
        *counts.entry(version).or_default() += 1;
    }
    let mut releases = Vec::from_iter(counts.clone());
    releases.retain(|(version, _)| matches!(version, SidecarVersion::Reported(_)));
    releases.sort_by_key(|(_, count)| Reverse(*count));
    for (rare, count) in releases.into_iter().skip(RELEASE_LABELS_MAX) {
        counts.remove(&rare);
        *counts.entry(SidecarVersion::Other).or_default() += count;
    }
    let counts = counts.into_iter();
    counts.map(|(it, count)| (it.to_string(), count)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stated(text: &str) -> SidecarVersion {
        let mut headers = MetadataMap::new();
        headers.insert(VERSION_HEADER, text.parse().expect("a valid header"));
        SidecarVersion::of_headers(&headers)
    }

    #[test]
    fn only_the_numbers_of_a_stated_version_are_shown() {
        assert_eq!(stated("1.2.3-\"} 1").to_string(), "1.2.3");
        for text in ["", "<b>", "before-0.5.0", &"1".repeat(4_000)] {
            assert_eq!(stated(text), SidecarVersion::Other);
        }
    }

    #[test]
    fn rare_versions_share_a_label_and_hide_neither_common_nor_old_ones() {
        let mut versions = Vec::from_iter((0..100).map(|it| stated(&format!("0.0.{it}"))));
        versions.extend(["9.0.0", "9.0.0", "?"].map(stated));
        versions.push(SidecarVersion::Unreported);
        let counts = BTreeMap::from_iter(count_by_label(versions));
        assert_eq!(counts.len(), RELEASE_LABELS_MAX + 2);
        assert_eq!((counts["9.0.0"], counts["before-0.5.0"]), (2, 1));
        assert_eq!(counts.values().sum::<u64>(), 104);
    }
}
