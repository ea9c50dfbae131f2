//! Errors of backup files. Each message says what to do.

use std::io;

use crate::storage::error::StorageError;
use sidelock_table::token_floor::FloorError;

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
    #[error("{path} is not a backup: pass a file that `sidelock backup` has written")]
    NotBackup { path: String },
    #[error("{path} was written by a newer version of Sidelock: use that version to read it")]
    Newer { path: String },
    #[error("{path} is damaged: {detail}. Use another backup")]
    Damaged { path: String, detail: String },
    #[error("{path} was replaced while it was being replayed: start the replay again")]
    Replaced { path: String },
    #[error(transparent)]
    Floor(#[from] FloorError),
}

impl BackupError {
    pub(super) fn io(path: &str, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::Io { path, source }
    }

    pub(super) fn damaged(path: &str, detail: impl ToString) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            detail: detail.to_string(),
        }
    }

    pub(super) fn newer(path: &str) -> Self {
        let path = path.to_owned();
        Self::Newer { path }
    }

    /// The storage reads parts of the file.
    pub(super) fn from_storage(path: &str, error: StorageError) -> Self {
        match error {
            StorageError::Io { source, .. } => Self::io(path, source),
            StorageError::Damaged { detail, .. } => Self::damaged(path, detail),
            StorageError::Newer { .. } => Self::newer(path),
            StorageError::InUse { .. } => Self::damaged(path, error),
        }
    }
}
