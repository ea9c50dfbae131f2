//! What a history record needs to be drawn on a timeline. No decision about a lock depends on it.

/// When an event happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RecordTime {
    /// When its log entry was applied, which only the nodes that were up to date then can know.
    #[default]
    Unlogged,
    /// At some time before its log entry. Sidecars of earlier releases report their grants without times.
    Unknown,
    /// In milliseconds since 1970, by the wall clock of the leader. Never 0.
    At(u64),
}

impl RecordTime {
    /// The time of a log entry, which is 0 if its leader has logged none.
    pub fn of_entry(unix_ms: u64) -> Self {
        match unix_ms {
            0 => Self::Unlogged,
            unix_ms => Self::At(unix_ms),
        }
    }

    /// The time so many milliseconds before this one.
    pub fn earlier_by(self, ms: Option<u64>) -> Self {
        match (self, ms) {
            (Self::At(unix_ms), Some(ms)) if ms < unix_ms => Self::At(unix_ms - ms),
            _ => Self::Unknown,
        }
    }

    pub fn unix_ms(self) -> Option<u64> {
        match self {
            Self::At(unix_ms) => Some(unix_ms),
            Self::Unlogged | Self::Unknown => None,
        }
    }
}

/// Records from before [`crate::version::Feature::RecordDetails`] have the default. The numbers have 32 bits because
/// there can be a million records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecordDetails {
    pub time: RecordTime,
    /// How long the claim had waited by its sidecar's report, unless the event says it. 0 without a report.
    pub waited_ms: u32,
    /// The record of an end stands for so many grants of a delegation, whose ends are not listed.
    pub unlisted_grants: u32,
    /// The claim did not want to wait, and was refused so many times.
    pub refused_tries: u32,
    /// The grant began a delegation. History learns the end of the claim only when the sidecar returns it.
    pub is_delegation: bool,
}

/// A number for [`RecordDetails`]: 49 days at most.
pub fn saturate(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}
