//! The first state of a new cluster: an empty table, with or without a token floor, a backup at a path, or a backup that is
//! sent to each node.

use std::io;
use std::sync::OnceLock;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tokio::sync::Mutex;

use super::error::BackupError;
use super::restore::{RestoreOptions, RestoreSource, with_floor};
use crate::storage::state_machine::InitialState;
use sidelock_platform::clock;
use sidelock_table::Table;
use sidelock_table::token_floor::creation_floor;

/// Stands for the checksum of a backup that has not arrived. No cluster forms with it.
pub const AWAITED_CHECKSUM: &str = "awaited";

pub enum FirstState {
    Empty,
    /// An empty table whose tokens are greater than `floor`.
    AboveFloor {
        floor: u64,
        checksum: String,
    },
    Backup(RestoreSource),
    SentBackup(SentBackup),
}

pub struct SentBackup {
    options: RestoreOptions,
    /// Set once, so that the file cannot change while the cluster forms.
    received: OnceLock<RestoreSource>,
    receiving: Mutex<()>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error(
        "this node waits for no backup: it needs --await-restore and an empty data directory, and takes only one"
    )]
    NotAwaited,
    #[error("this node is receiving another backup")]
    Busy,
    #[error("cannot receive the backup: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Unusable(#[from] BackupError),
}

impl FirstState {
    /// All tokens are above 0, so that floor needs no state.
    pub fn without_backup(token_floor: Option<u64>) -> Self {
        match token_floor {
            None | Some(0) => Self::Empty,
            Some(floor) => Self::AboveFloor {
                floor,
                checksum: with_floor("", token_floor),
            },
        }
    }

    /// The backup is written to the path of `options`.
    pub fn awaited(options: RestoreOptions) -> Self {
        Self::SentBackup(SentBackup {
            options,
            received: OnceLock::new(),
            receiving: Mutex::default(),
        })
    }

    /// The state that the node with the lowest id stores together with the cluster's id, and sends to the others as a snapshot.
    /// They cannot elect a leader before, so no crash leaves a cluster that lacks it. `None`: the cluster starts with an empty log.
    ///
    /// # Errors
    /// See [`RestoreSource::initial_state`].
    pub async fn build(&self) -> Result<Option<InitialState>, BackupError> {
        if let Self::AboveFloor { floor, .. } = self {
            tracing::info!(floor, "creating a cluster whose tokens are above the floor");
            let table = Table::above(creation_floor(*floor, clock::unix_nanos() / 1_000_000));
            // The index 0 stands for an empty log.
            return Ok(Some(InitialState { table, index: 1 }));
        }
        let Some(source) = self.backup().cloned() else {
            return Ok(None);
        };
        // Loading a backup can take seconds.
        let loaded = tokio::task::spawn_blocking(move || source.initial_state()).await;
        loaded.expect("loading a backup does not panic").map(Some)
    }

    fn backup(&self) -> Option<&RestoreSource> {
        match self {
            Self::Empty | Self::AboveFloor { .. } => None,
            Self::Backup(source) => Some(source),
            Self::SentBackup(sent) => sent.received.get(),
        }
    }

    pub fn is_awaited(&self) -> bool {
        matches!(self, Self::SentBackup(sent) if sent.received.get().is_none())
    }

    /// Identifies the backup and the token floor; empty if the cluster starts with neither.
    pub fn checksum(&self) -> &str {
        match (self, self.backup()) {
            (_, Some(source)) => &source.checksum,
            (Self::AboveFloor { checksum, .. }, None) => checksum,
            (Self::SentBackup(_), None) => AWAITED_CHECKSUM,
            (Self::Empty | Self::Backup(_), None) => "",
        }
    }

    /// Stores and checks the awaited backup. After a failure, the node goes on waiting.
    ///
    /// # Errors
    /// See [`ReceiveError`].
    pub async fn receive(
        &self,
        chunks: impl Stream<Item = io::Result<Bytes>>,
    ) -> Result<(), ReceiveError> {
        let Self::SentBackup(sent) = self else {
            return Err(ReceiveError::NotAwaited);
        };
        let _receiving = sent.receiving.try_lock().map_err(|_| ReceiveError::Busy)?;
        if sent.received.get().is_some() {
            return Err(ReceiveError::NotAwaited);
        }
        match sent.store(chunks).await {
            Ok(source) => _ = sent.received.get_or_init(|| source),
            Err(error) => {
                self.remove_sent_file().await;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Frees the disk space of a backup that was sent.
    pub async fn remove_sent_file(&self) {
        if let Self::SentBackup(SentBackup { options, .. }) = self
            && let Err(error) = tokio::fs::remove_file(&options.path).await
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(file = %options.path.display(), %error, "cannot delete the backup that was sent");
        }
    }
}

impl SentBackup {
    /// Does not sync the file: after a restart, the node waits for it again.
    async fn store(
        &self,
        chunks: impl Stream<Item = io::Result<Bytes>>,
    ) -> Result<RestoreSource, ReceiveError> {
        let mut file = File::create(&self.options.path).await?;
        let mut chunks = std::pin::pin!(chunks);
        while let Some(chunk) = chunks.next().await {
            file.write_all(&chunk?).await?;
        }
        file.flush().await?;
        let options = self.options.clone();
        let opened = tokio::task::spawn_blocking(move || RestoreSource::open(options)).await;
        Ok(opened.expect("reading a backup does not panic")?)
    }
}
