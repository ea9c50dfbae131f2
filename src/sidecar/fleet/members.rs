//! The drivers for the clusters in use, and what a later process of this sidecar must know of them.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use rand::RngExt;
use tokio::sync::watch;

use super::placement_map::PlacementMap;
use crate::recovery::state_dir::{StateDir, StateError};
use crate::runtime::driver::{Config, Driver, FleetObserver};
use crate::service::{ClusterScope, SidecarMode};
use sidelock_platform::clock::{Instant, SharedClock};
use sidelock_table::fleet::command::FleetCluster;
use sidelock_wire::convert::fleet::FleetView;
use sidelock_wire::v1;

/// A driver without claims is stopped after this time without a request. It closes its session with the cluster.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The subdirectory of the state directory for all clusters but the first one.
const FLEET_DIR: &str = "fleet";
/// The file in it with the clusters and the places of their locks.
const PLACEMENT_FILE: &str = "placement";

/// A cluster in use. Whoever calls its driver keeps a reference, so that it is not stopped meanwhile.
pub struct Member {
    /// The name of the cluster. Empty for the cluster of the configured nodes.
    pub name: Arc<str>,
    pub driver: Arc<Driver>,
    last_used: Mutex<Instant>,
    silent_until: Mutex<Instant>,
}

impl Member {
    pub fn new(name: Arc<str>, driver: Arc<Driver>, now: Instant) -> Arc<Self> {
        Arc::new(Self {
            name,
            driver,
            last_used: Mutex::new(now),
            silent_until: Mutex::new(now),
        })
    }

    /// A call uses the cluster.
    pub fn touch(&self, now: Instant) {
        *self.last_used.lock() = now;
    }

    /// Whether the cluster is out, or has lately failed to answer in time.
    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.driver.current_mode() != SidecarMode::Normal || now < *self.silent_until.lock()
    }

    /// Does not prolong an earlier mark: nobody waits for a silent cluster, so it could never lose the mark.
    pub(super) fn mark_silent(&self, now: Instant, duration: Duration) {
        if !self.is_silent(now) {
            *self.silent_until.lock() = now + duration;
        }
    }

    /// Whether no call has used the cluster for long.
    pub fn is_idle(self: &Arc<Self>, now: Instant) -> bool {
        let last_used = *self.last_used.lock();
        Arc::strong_count(self) == 1 && now.since(last_used) >= IDLE_TIMEOUT
    }
}

/// Starts the drivers of further clusters.
pub struct MemberStarter {
    /// The settings of the first driver.
    pub template: Config,
    pub clock: SharedClock,
    pub state_dir: Option<PathBuf>,
    /// Whether the state directory is in memory, where it cannot hang.
    is_in_memory: bool,
    /// The clusters at which an earlier process has left claims, until their drivers start.
    saved_clusters: Mutex<BTreeSet<OsString>>,
    /// The placement that is to be written next.
    unsaved_placement: watch::Sender<PlacementMap>,
}

impl MemberStarter {
    /// Reads the state directory. Blocks on the disk.
    pub fn new(template: Config, clock: SharedClock, state_dir: Option<PathBuf>) -> Self {
        let (unsaved_placement, placements) = watch::channel(PlacementMap::default());
        let mut saved_clusters = BTreeSet::new();
        if let Some(dir) = &state_dir {
            let entries = std::fs::read_dir(dir.join(FLEET_DIR))
                .into_iter()
                .flatten()
                .flatten();
            let saved = entries.filter(|entry| StateDir::has_file(&entry.path()));
            saved_clusters.extend(saved.map(|entry| entry.file_name()));
            tokio::spawn(write_placements(dir.join(FLEET_DIR), placements));
        }
        Self {
            template,
            clock,
            is_in_memory: state_dir.as_deref().is_some_and(StateDir::is_in_memory),
            state_dir,
            saved_clusters: Mutex::new(saved_clusters),
            unsaved_placement,
        }
    }

    /// Starts a driver for a cluster of the fleet. If the state directory has claims there, the driver continues with them.
    pub fn start(
        &self,
        name: &str,
        cluster: &FleetCluster,
        observer: Arc<dyn FleetObserver>,
    ) -> Arc<Driver> {
        let addresses = cluster.grpc_addresses.iter().map(ToString::to_string);
        let mut config = Config {
            core_addresses: addresses.collect(),
            cluster_id: cluster.id.clone(),
            fleet_observer: Some(observer),
            ..self.template.clone()
        };
        config.lock_manager.node_count = config.core_addresses.len();
        config.lock_manager.rng_seed = rand::rng().random();
        // Drivers with saved claims start with the process. Any other starts during a call, which must not block.
        let may_block = self.saved_clusters.lock().remove(OsStr::new(name)) || self.is_in_memory;
        let started = match self.cluster_dir(name) {
            Some(dir) if !may_block => {
                Driver::start_saving(config.clone(), self.clock.clone(), dir)
            }
            dir => {
                start_driver(config.clone(), &self.clock, dir.as_deref()).map_err(io::Error::other)
            }
        };
        started.unwrap_or_else(|error| {
            tracing::error!(%error, cluster = name, "no state directory for this cluster: a restart will lose its claims");
            Driver::start(config, self.clock.clone())
        })
    }

    /// Whether an earlier process of this sidecar has left claims at a cluster.
    pub fn has_saved_claims(&self, name: &str) -> bool {
        self.saved_clusters.lock().contains(OsStr::new(name))
    }

    fn cluster_dir(&self, name: &str) -> Option<PathBuf> {
        Some(self.state_dir.as_ref()?.join(FLEET_DIR).join(name))
    }

    /// Where the locks were when the earlier process ended. Empty if it knew no fleet.
    pub fn load_placement(&self) -> PlacementMap {
        let mut map = PlacementMap::default();
        let Some(dir) = &self.state_dir else {
            return map;
        };
        let bytes = std::fs::read(dir.join(FLEET_DIR).join(PLACEMENT_FILE));
        let saved = bytes.ok().and_then(|it| v1::Fleet::decode(&*it).ok());
        if let Some(Ok(view)) = saved.map(FleetView::try_from) {
            map.update(&view);
        }
        map
    }

    /// Saves the placement for a later process, which may not reach the first cluster.
    pub fn save_placement(&self, map: &PlacementMap) {
        self.unsaved_placement.send_replace(map.clone());
    }
}

/// Writes the newest placement, one at a time, until the sender is dropped.
async fn write_placements(dir: PathBuf, mut placements: watch::Receiver<PlacementMap>) {
    while placements.changed().await.is_ok() {
        let (dir, map) = (dir.clone(), placements.borrow_and_update().clone());
        let written = tokio::task::spawn_blocking(move || write_placement(&dir, &map));
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, "cannot save the places of the locks");
        }
    }
}

fn write_placement(dir: &Path, map: &PlacementMap) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let new = dir.join("placement.new");
    std::fs::write(&new, v1::Fleet::from(&map.to_view()).encode_to_vec())?;
    std::fs::rename(new, dir.join(PLACEMENT_FILE))
}

/// Starts a driver with a new session, or resumes that of an earlier process if the state directory has one.
///
/// # Errors
/// The state directory cannot be used.
pub fn start_driver(
    config: Config,
    clock: &SharedClock,
    state_dir: Option<&Path>,
) -> Result<Arc<Driver>, StateError> {
    let Some(dir) = state_dir else {
        return Ok(Driver::start(config, clock.clone()));
    };
    match StateDir::open(dir) {
        Ok(state) => Driver::resume(config, clock.clone(), state).map_err(|error| {
            let path = dir.to_owned();
            StateError::Io { path, error }
        }),
        Err(error @ (StateError::InUse(_) | StateError::UnknownFormat(_))) => {
            tracing::warn!(%error, "starting without a state directory: a restart will lose the claims");
            Ok(Driver::start(config, clock.clone()))
        }
        Err(error) => Err(error),
    }
}
