//! Moves through the log of a backup: to a revision, or to the next or previous event of a lock.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use tokio::sync::{Mutex as FairMutex, OwnedMutexGuard};

use super::error::BackupError;
use super::replayed_table::ReplayedTable;
use super::revision_times::RevisionTimes;
use sidelock_table::id::{LockName, Revision};
use sidelock_table::views::locks::{HistoryQuery, PAGE_MAX};
use sidelock_views::history::format_time;

/// How many commands are applied before readers get their turn: some milliseconds.
const STEP_COMMANDS: usize = 64;

/// A backup, and the revision that all readers see.
pub struct Replay {
    path: PathBuf,
    cluster_id: String,
    times: RevisionTimes,
    /// The times in the log. They are exact, but earlier releases wrote none.
    logged_times: BTreeMap<Revision, u64>,
    /// The table before the log, and after it.
    first: Revision,
    last: Revision,
    /// For each lock in the log, the revisions of the table right after its events.
    events: BTreeMap<LockName, Vec<Revision>>,
    /// The mutex is fair, so readers do not have to wait until a long move is complete.
    current: Arc<FairMutex<ReplayedTable>>,
    /// Held during a move. Further moves wait.
    moving: Mutex<()>,
}

/// Where to move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Revision(Revision),
    NextEvent(LockName),
    PreviousEvent(LockName),
}

/// Why a replay does not move.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("this backup can show the revisions {} to {}, not {}", .first.0, .last.0, .wanted.0)]
    NoRevision {
        first: Revision,
        last: Revision,
        wanted: Revision,
    },
    #[error("the log of this backup has no {direction} event of the lock {}", .lock.as_str())]
    NoEvent {
        direction: &'static str,
        lock: LockName,
    },
    #[error(transparent)]
    Backup(#[from] BackupError),
}

impl Replay {
    /// Plays the whole log once, and stays at its end.
    ///
    /// # Errors
    /// If the file is not a complete backup that this version can read.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let mut table = ReplayedTable::open(path)?;
        let first = table.revision();
        let mut events = BTreeMap::new();
        let mut seen = first;
        let mut logged_times = BTreeMap::new();
        while table.apply_next()? {
            if let Some(unix_ms) = table.entry_unix_ms().filter(|_| table.revision() > seen) {
                logged_times.insert(table.revision(), unix_ms);
            }
            index_events(&table, &mut seen, &mut events);
        }
        Ok(Self {
            path: path.to_owned(),
            cluster_id: table.cluster_id().to_owned(),
            times: table.times().clone(),
            logged_times,
            first,
            last: table.revision(),
            events,
            current: Arc::new(FairMutex::new(table)),
            moving: Mutex::new(()),
        })
    }

    /// The table at the current revision. Moves wait until the guard is dropped.
    pub async fn table(&self) -> OwnedMutexGuard<ReplayedTable> {
        Arc::clone(&self.current).lock_owned().await
    }

    /// Moves to the first state of the table that contains the target. Blocks the thread: a move back plays the log from its
    /// beginning, in a second table. Readers see the old table meanwhile.
    ///
    /// # Errors
    /// If there is no such revision or event, or if the file has changed.
    pub fn move_to(&self, target: &Target) -> Result<(), MoveError> {
        let _one_at_a_time = self.moving.lock();
        let now = self.current.blocking_lock().revision();
        let revision = self.find(target, now)?;
        match revision < now {
            true => self.move_back(revision)?,
            false => self.move_on(revision)?,
        }
        Ok(())
    }

    fn find(&self, target: &Target, now: Revision) -> Result<Revision, MoveError> {
        let (first, last) = (self.first, self.last);
        let events = |lock| self.events.get(lock).map_or(&[][..], Vec::as_slice);
        let (direction, lock, found) = match target {
            Target::Revision(wanted) if (first..=last).contains(wanted) => return Ok(*wanted),
            Target::Revision(wanted) => {
                return Err(MoveError::NoRevision {
                    first,
                    last,
                    wanted: *wanted,
                });
            }
            Target::NextEvent(lock) => {
                let next = events(lock).iter().find(|event| **event > now);
                ("later", lock, next)
            }
            Target::PreviousEvent(lock) => {
                let previous = events(lock).iter().rfind(|event| **event < now);
                ("earlier", lock, previous)
            }
        };
        found.copied().ok_or_else(|| MoveError::NoEvent {
            direction,
            lock: lock.clone(),
        })
    }

    fn move_back(&self, revision: Revision) -> Result<(), BackupError> {
        let mut table = ReplayedTable::open(&self.path)?;
        if *table.times() != self.times {
            return Err(BackupError::Replaced {
                path: self.path.display().to_string(),
            });
        }
        while table.revision() < revision && table.apply_next()? {}
        let mut current = self.current.blocking_lock();
        let old = std::mem::replace(&mut *current, table);
        drop(current);
        // Freeing a large table takes a while.
        drop(old);
        Ok(())
    }

    fn move_on(&self, revision: Revision) -> Result<(), BackupError> {
        loop {
            let mut table = self.current.blocking_lock();
            for _ in 0..STEP_COMMANDS {
                if table.revision() >= revision || !table.apply_next()? {
                    return Ok(());
                }
            }
        }
    }

    /// The body of `GET /v1/replay`.
    pub fn status(&self, current: Revision) -> Value {
        let state = |revision: Revision| {
            let mut state = Map::new();
            state.insert("revision".into(), json!(revision.0));
            let logged = self.logged_times.get(&revision).copied();
            let time = logged.or_else(|| self.times.latest(revision));
            if let Some(time) = time.and_then(format_time) {
                state.insert("time".into(), json!(time));
            }
            state
        };
        json!({
            "cluster_id": self.cluster_id,
            "first": state(self.first),
            "current": state(current),
            "last": state(self.last),
        })
    }
}

/// Adds the locks of all records since `seen`, and moves `seen` behind them.
fn index_events(
    table: &ReplayedTable,
    seen: &mut Revision,
    events: &mut BTreeMap<LockName, Vec<Revision>>,
) {
    let now = table.revision();
    while *seen < now {
        let page = table.table().history_after(&HistoryQuery {
            after: *seen,
            limit: PAGE_MAX,
            ..HistoryQuery::default()
        });
        *seen = page.up_to;
        let records = page.records.iter();
        for lock in records.flat_map(|view| view.record.locks.iter()) {
            let states = events.entry(lock.name.clone()).or_default();
            if states.last() != Some(&now) {
                states.push(now);
            }
        }
    }
}
