//! Limits the streams and tunnels of sidecars, so that some connections remain for the other nodes. Teams divide the limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tonic::metadata::MetadataMap;

use sidelock_table::collections::shares::Shares;
use sidelock_table::team::Team;
use sidelock_wire::NAME_PREFIX_HEADER;

#[derive(Debug)]
pub struct StreamPermits {
    capacity: usize,
    in_use: Mutex<Shares>,
    /// Of all teams. Every frame reports it, so it needs no lock.
    total: AtomicU32,
}

/// Counts for its team until it is dropped.
#[derive(Debug)]
pub struct StreamPermit {
    permits: Arc<StreamPermits>,
    team: Team,
}

impl StreamPermits {
    pub fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity,
            in_use: Mutex::default(),
            total: AtomicU32::new(0),
        })
    }

    /// How many permits one team gets if it is alone.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn try_acquire(self: &Arc<Self>, team: Team) -> Option<StreamPermit> {
        let mut in_use = self.in_use();
        (in_use.room_for(&team, self.capacity as u64) > 0).then(|| {
            in_use.add(&team, 1);
            self.total.fetch_add(1, Ordering::Relaxed);
            let permits = Arc::clone(self);
            StreamPermit { permits, team }
        })
    }

    fn in_use(&self) -> MutexGuard<'_, Shares> {
        self.in_use.lock()
    }
}

impl StreamPermit {
    /// How many permits are in use, including this one.
    pub fn total(&self) -> u32 {
        self.permits.total.load(Ordering::Relaxed)
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.permits.in_use().remove(&self.team, 1);
        self.permits.total.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The team that a sidecar states in the headers of a stream. Sidecars of earlier releases state none.
pub fn stated_team(headers: &MetadataMap) -> Option<Team> {
    let prefix = headers.get_bin(NAME_PREFIX_HEADER)?.to_bytes().ok()?;
    Some(Team(std::str::from_utf8(&prefix).ok()?.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_team_with_too_many_sidecars_leaves_streams_for_another() {
        let permits = StreamPermits::new(80);
        let take_all = |name: &str| {
            Vec::from_iter(std::iter::from_fn(|| {
                permits.try_acquire(Team(name.into()))
            }))
        };
        let (staging, prod) = (take_all("staging/"), take_all("prod/"));
        assert_eq!((staging.len(), prod.len()), (80, 10));
        drop((staging, prod));
        assert_eq!(take_all("prod/").len(), 80);
    }
}
