//! Starts a new cluster from a backup. One node loads it, and the others get the state as a snapshot.
//!
//! The table decides what becomes of sessions and claims, see [`sidelock_table::apply::restore`].

use std::path::PathBuf;
use std::time::Duration;

use super::error::BackupError;
use super::reader::{self, BackupReader};
use crate::storage::state_machine::InitialState;
use sidelock_config::duration::HumanDuration;
use sidelock_config::limits::SESSION_TTL_DEFAULT;
use sidelock_platform::{clock, private_files};
use sidelock_table::Table;
use sidelock_table::apply::restore::RestorePoint;
use sidelock_table::duration::millis_u32;
use sidelock_table::token_floor::{TokenFloor, UsedNumbers, restore_floor};

/// The backup from which a new cluster starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreOptions {
    pub path: PathBuf,
    /// How long nobody is granted a lock. `None`: until all sessions of the backup are certainly over.
    pub quarantine: Option<Duration>,
    /// All tokens of the new cluster are greater, whatever the clock shows.
    pub token_floor: Option<u64>,
}

/// A backup that was checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSource {
    pub options: RestoreOptions,
    /// SHA-256 of the file, in hex, and the token floor if there is one. All nodes of the new cluster need the same.
    pub checksum: String,
}

impl RestoreSource {
    /// Reads and checks the whole file.
    ///
    /// # Errors
    /// If the backup cannot be used.
    pub fn open(options: RestoreOptions) -> Result<Self, BackupError> {
        let (_, summary) = BackupReader::open(&options.path)?.finish()?;
        tracing::info!(
            file = %options.path.display(),
            cluster_id = %summary.cluster_id,
            revision = summary.revision,
            locks = summary.locks,
            "backup is complete"
        );
        if private_files::is_world_readable(&options.path) {
            tracing::warn!(
                file = %options.path.display(),
                "other users can read the backup, which contains the ids of durable claims: run chmod 600 on it"
            );
        }
        let checksum = with_floor(&reader::checksum(&options.path)?, options.token_floor);
        Ok(Self { options, checksum })
    }

    /// Builds the first state of the new cluster.
    ///
    /// # Errors
    /// If the backup cannot be used, or if the clock of this machine is wrong.
    pub fn initial_state(&self) -> Result<InitialState, BackupError> {
        initial_state(&self.options)
    }
}

/// Adds the token floor to the checksum of a backup, which is empty if there is none. Only one node builds the first state.
/// It must not miss a floor that was passed to another.
pub fn with_floor(checksum: &str, token_floor: Option<u64>) -> String {
    match token_floor {
        Some(floor) => format!("{checksum}+{floor}"),
        None => checksum.to_owned(),
    }
}

/// The two parts of [`with_floor`].
pub fn split_floor(checksum: &str) -> (&str, Option<&str>) {
    match checksum.split_once('+') {
        Some((backup, floor)) => (backup, Some(floor)),
        None => (checksum, None),
    }
}

fn initial_state(options: &RestoreOptions) -> Result<InitialState, BackupError> {
    let (mut table, summary) = BackupReader::open(&options.path)?.finish()?;
    let now_ms = clock::unix_nanos() / 1_000_000;
    let counters = table.counters();
    let used = UsedNumbers {
        greatest: summary
            .index
            .max(counters.last_token)
            .max(counters.revision.0),
        clock_lead: table.origin().clock_lead,
        unix_ms: summary.unix_ms.unwrap_or(now_ms),
    };
    let given = table.origin().floor_for_restore(options.token_floor);
    let TokenFloor { floor, clock_lead } = restore_floor(used, now_ms, given)?;
    if clock_lead > used.clock_lead {
        tracing::warn!(
            floor,
            "tokens are ahead of the clock: take a new backup now, because restoring an earlier one needs --token-floor"
        );
    }
    if summary.is_unconfirmed {
        tracing::warn!(
            "no quorum confirmed this backup: it may lack changes that were made before it was taken"
        );
    }
    let quarantine = options
        .quarantine
        .unwrap_or_else(|| longest_session_ttl(&table));
    tracing::warn!(
        floor,
        quarantine = %HumanDuration(quarantine),
        "restoring a cluster: nobody is granted a lock during the quarantine. Durable claims that were taken or renewed after \
         the backup can last for up to 31 days; a --quarantine of their longest lease excludes a second holder beside them, too"
    );
    table.restore(&RestorePoint {
        predecessor: summary.cluster_id,
        floor,
        clock_lead,
        quarantine_ms: millis_u32(quarantine),
    });
    Ok(InitialState {
        table,
        index: floor,
    })
}

/// A sidecar relies on its session for no longer than this.
fn longest_session_ttl(table: &Table) -> Duration {
    let ttls = table.sessions().map(|(_, session)| session.ttl_ms);
    let longest = ttls.max().map(|ms| Duration::from_millis(ms.into()));
    longest.unwrap_or_default().max(SESSION_TTL_DEFAULT)
}
