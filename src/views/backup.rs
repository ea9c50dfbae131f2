//! The headers of `GET /v1/backup`. They describe the backup to those who write it to a pipe.

use std::str::FromStr;

use axum::http::{HeaderMap, HeaderValue};

/// Where a node with `--await-restore` takes its backup.
pub const RESTORE_PATH: &str = "/v1/backup/restore";

const INDEX: &str = "sidelock-index";
const REVISION: &str = "sidelock-revision";
const LOCKS: &str = "sidelock-locks";
const SESSIONS: &str = "sidelock-sessions";
const CONFIRMED: &str = "sidelock-confirmed";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupHeaders {
    /// The last log entry.
    pub index: u64,
    pub revision: u64,
    pub locks: u64,
    pub sessions: u64,
    /// Whether a quorum has confirmed that the node was up to date.
    pub is_confirmed: bool,
}

impl BackupHeaders {
    /// `None` if the response is not a backup.
    pub fn parse(headers: &HeaderMap) -> Option<Self> {
        Some(Self {
            index: parse_header(headers, INDEX)?,
            revision: parse_header(headers, REVISION)?,
            locks: parse_header(headers, LOCKS)?,
            sessions: parse_header(headers, SESSIONS)?,
            is_confirmed: parse_header(headers, CONFIRMED)?,
        })
    }

    pub fn to_map(self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(INDEX, self.index.into());
        headers.insert(REVISION, self.revision.into());
        headers.insert(LOCKS, self.locks.into());
        headers.insert(SESSIONS, self.sessions.into());
        let text = if self.is_confirmed { "true" } else { "false" };
        headers.insert(CONFIRMED, HeaderValue::from_static(text));
        headers
    }
}

fn parse_header<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}
