//! Finds the driver for each request, and follows locks that move.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::members::{Member, MemberStarter, start_driver};
use super::placement_map::PlacementMap;
use crate::claims::moving::DepartedClaim;
use crate::recovery::state_dir::StateError;
use crate::runtime::driver::{Config, FleetObserver};
use crate::service::{
    ClaimError, ClaimRequest, ClusterScope, Consistency, DrainView, ModeStatus, Sidecar,
    SidecarMode, TypedRead, Unavailable,
};
use sidelock_platform::clock::{Instant, SharedClock};
use sidelock_queries::locks::GetLock;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_wire::convert::fleet::FleetView;

/// How long to wait before a cluster is asked again about a lock that is between two clusters.
const MOVE_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How often idle drivers are looked for.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// If so many clusters are out, the cause is more likely the network of this sidecar.
const FALLBACK_CLUSTERS_MAX: usize = 4;

/// Before the first driver has started.
const STARTING: ModeStatus = ModeStatus {
    mode: SidecarMode::Normal,
    reason: None,
};

/// A sidecar for all clusters of a fleet.
pub struct FleetSidecar {
    this: Weak<Self>,
    /// The cluster of the configured nodes. Set when the sidecar starts.
    home: OnceLock<Arc<Member>>,
    clock: SharedClock,
    starter: MemberStarter,
    /// Whether the home cluster belongs to a fleet. Otherwise nothing below is used.
    has_fleet: AtomicBool,
    routes: Mutex<Routes>,
    mode_changed: Notify,
    pub(super) mode: watch::Sender<ModeStatus>,
}

#[derive(Default)]
struct Routes {
    home_name: Option<Arc<str>>,
    placement: PlacementMap,
    /// The other clusters in use, by name.
    members: BTreeMap<Arc<str>, Arc<Member>>,
}

impl Routes {
    /// Clusters that do not belong to the fleet any more. They serve no locks.
    fn take_removed_members(&mut self) -> Vec<Arc<Member>> {
        let clusters = self.placement.clusters();
        let removed = self
            .members
            .extract_if(.., |name, _| !clusters.contains_key(name));
        removed.map(|(_, member)| member).collect()
    }
}

impl FleetSidecar {
    /// Starts the driver for the configured nodes. If the state directory has claims of an earlier process, continues with
    /// them, also at other clusters. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The state directory cannot be used.
    pub fn start(
        config: Config,
        clock: SharedClock,
        state_dir: Option<PathBuf>,
    ) -> Result<Arc<Self>, StateError> {
        let starter = MemberStarter::new(config, clock.clone(), state_dir);
        let placement = starter.load_placement();
        let sidecar = Arc::new_cyclic(|this: &Weak<Self>| Self {
            this: this.clone(),
            home: OnceLock::new(),
            clock,
            starter,
            has_fleet: AtomicBool::new(!placement.clusters().is_empty()),
            routes: Mutex::new(Routes {
                placement,
                ..Routes::default()
            }),
            mode_changed: Notify::new(),
            mode: watch::Sender::new(STARTING),
        });
        let config = Config {
            fleet_observer: Some(sidecar.observer(true)),
            ..sidecar.starter.template.clone()
        };
        let state_dir = sidecar.starter.state_dir.as_deref();
        let driver = start_driver(config, &sidecar.clock, state_dir)?;
        let home = Member::new("".into(), driver, sidecar.now());
        sidecar.home.get_or_init(|| home);
        sidecar.resume_members();
        tokio::spawn(Self::run_background(sidecar.this.clone()));
        Ok(sidecar)
    }

    /// Continues with the claims that an earlier process has left at other clusters.
    fn resume_members(&self) {
        let names = self.cluster_names();
        for name in names {
            if self.starter.has_saved_claims(&name) {
                self.member(&name);
            }
        }
    }

    /// Reports the worst mode of all clusters, and stops drivers that nobody uses.
    async fn run_background(this: Weak<Self>) {
        let mut next_check = tokio::time::interval(IDLE_CHECK_INTERVAL);
        while let Some(sidecar) = this.upgrade() {
            sidecar.mode.send_if_modified(|mode| {
                let worst = sidecar.worst_mode();
                let has_changed = *mode != worst;
                *mode = worst;
                has_changed
            });
            sidecar.stay_connected();
            tokio::select! {
                () = sidecar.mode_changed.notified() => {}
                _ = next_check.tick() => sidecar.stop_idle_members().await,
            }
        }
    }

    /// If all clusters in use are out, connects to one more. Only a cluster that answers can report where the others are now.
    fn stay_connected(&self) {
        let is_out = |member: &Arc<Member>| member.driver.current_mode() == SidecarMode::ReadOnly;
        let members = self.members_in_use();
        if members.len() < FALLBACK_CLUSTERS_MAX
            && members.iter().all(is_out)
            && !self.is_draining()
        {
            let mut names = self.cluster_names().into_iter();
            if let Some(unused) = names.find(|name| self.started_member(name).is_none()) {
                self.member(&unused);
            }
        }
    }

    /// All clusters of the fleet.
    pub(super) fn cluster_names(&self) -> Vec<Arc<str>> {
        self.routes().placement.clusters().keys().cloned().collect()
    }

    /// The driver for requests that any cluster can answer: that of the configured nodes, unless their cluster has left the
    /// fleet and gets no changes any more.
    pub(super) fn default_member(&self) -> Arc<Member> {
        let (names, home) = (self.cluster_names(), self.cluster_name(self.home()));
        let is_removed = !home.is_empty() && !names.contains(&home);
        let other = names.first().filter(|_| is_removed);
        other
            .and_then(|name| self.member(name))
            .unwrap_or_else(|| self.home().clone())
    }

    fn worst_mode(&self) -> ModeStatus {
        let members = self.members_in_use().into_iter();
        let modes = members.map(|member| *member.driver.subscribe_mode().borrow());
        modes.max_by_key(|status| status.mode).unwrap_or(STARTING)
    }

    async fn stop_idle_members(&self) {
        let now = self.now();
        // A driver takes its own lock to count its claims, so this must not happen under the lock of the routes.
        let idle = self.members_in_use().into_iter().skip(1);
        let idle = idle.filter(|member| member.driver.status().is_unused());
        let idle: Vec<Arc<str>> = idle.map(|member| member.name.clone()).collect();
        for name in idle {
            let stopped = {
                let mut routes = self.routes();
                let member = routes.members.get(&name);
                match member.is_some_and(|member| member.is_idle(now)) {
                    true => routes.members.remove(&name),
                    false => None,
                }
            };
            if let Some(member) = stopped {
                tracing::info!(cluster = %name, "closing the unused session with a cluster");
                member.driver.shutdown().await;
            }
        }
    }

    /// The cluster of the configured nodes.
    pub(super) fn home(&self) -> &Arc<Member> {
        // The tasks of its driver can get here a moment before `start` has set it.
        self.home.wait()
    }

    /// Whether there may be more than one cluster. A node sends its fleet before any answer, so a new sidecar must look again
    /// after a call.
    pub(super) fn has_fleet(&self) -> bool {
        self.has_fleet.load(Ordering::Relaxed)
    }

    pub(super) fn now(&self) -> Instant {
        self.clock.now()
    }

    /// The drivers in use, the one of the configured nodes first.
    pub(super) fn members_in_use(&self) -> Vec<Arc<Member>> {
        let mut members = vec![self.home().clone()];
        if self.has_fleet() {
            members.extend(self.routes().members.values().cloned());
        }
        members
    }

    /// A driver for each cluster of the fleet.
    pub(super) fn all_members(&self) -> Vec<Arc<Member>> {
        if !self.has_fleet() {
            return vec![self.home().clone()];
        }
        let names = self.cluster_names();
        let members = names.iter().filter_map(|name| self.member(name));
        members.collect()
    }

    /// The driver for a cluster, which is started at its first use. `None` if the cluster is not known yet.
    pub(super) fn member(&self, name: &Arc<str>) -> Option<Arc<Member>> {
        let now = self.now();
        let mut routes = self.routes();
        if routes.home_name.as_ref() == Some(name) {
            return Some(self.home().clone());
        }
        if let Some(member) = routes.members.get(name) {
            member.touch(now);
            return Some(member.clone());
        }
        let cluster = routes.placement.clusters().get(name)?.clone();
        let driver = self.starter.start(name, &cluster, self.observer(false));
        let member = Member::new(name.clone(), driver, now);
        routes.members.insert(name.clone(), member.clone());
        drop(routes);
        tracing::info!(cluster = %name, "using another cluster of the fleet");
        Some(member)
    }

    /// The driver for a cluster, if it is in use.
    fn started_member(&self, name: &Arc<str>) -> Option<Arc<Member>> {
        let routes = self.routes();
        match routes.home_name.as_ref() == Some(name) {
            true => self.home.get().cloned(),
            false => routes.members.get(name).cloned(),
        }
    }

    /// The driver for the cluster that serves a slot. Before anything is known, that of the configured nodes.
    pub(super) fn member_for_slot(&self, slot: HashSlot) -> Option<Arc<Member>> {
        if !self.has_fleet() {
            return Some(self.home().clone());
        }
        let owner = self.routes().placement.owner(slot).cloned();
        match owner {
            Some(name) => self.member(&name),
            None => Some(self.home().clone()),
        }
    }

    /// The slot of an app's lock.
    pub(super) fn slot_of(&self, name: &LockName) -> HashSlot {
        let name_prefix = &self.home().driver.name_prefix;
        // A name that is too long is refused by every cluster.
        let prefixed = name_prefix.add(name).unwrap_or_else(|_| name.clone());
        HashSlot::of(prefixed.as_str())
    }

    /// Calls the cluster that serves a slot, and follows the slot if it moves. A lock between two clusters is waited for, until
    /// `longest` after the first call began.
    pub(super) async fn follow_for<T, F>(
        &self,
        longest: Duration,
        slot: HashSlot,
        mut call: impl FnMut(Arc<Member>) -> F,
    ) -> Result<T, Unavailable>
    where
        F: Future<Output = Result<T, Unavailable>>,
    {
        let deadline = self.now() + longest;
        loop {
            let Some(member) = self.member_for_slot(slot) else {
                // The list of clusters is on its way.
                self.wait_for_move(slot, None, deadline).await?;
                continue;
            };
            let error = match call(member).await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let Unavailable::Moved { slot: moved, .. } = &error else {
                return Err(error);
            };
            self.wait_for_move(slot, Some(moved), deadline).await?;
        }
    }

    /// Learns where a slot is. If that is no news, waits a little.
    ///
    /// # Errors
    /// The deadline has passed.
    pub(super) async fn wait_for_move(
        &self,
        slot: HashSlot,
        moved: Option<&MovedSlot>,
        deadline: Instant,
    ) -> Result<(), Unavailable> {
        if moved.is_some_and(|moved| self.routes().placement.record_move(moved)) {
            return Ok(());
        }
        if self.now() + MOVE_RETRY_INTERVAL > deadline {
            let (epoch, to) = (0, None);
            return Err(Unavailable::Moved {
                slot: moved.cloned().unwrap_or(MovedSlot { slot, epoch, to }),
                retry_after: MOVE_RETRY_INTERVAL,
            });
        }
        sleep(MOVE_RETRY_INTERVAL).await;
        Ok(())
    }

    /// How long requests are held while the cluster cannot decide.
    pub(super) fn outage_timeout(&self) -> Duration {
        self.starter.template.lock_manager.no_quorum_after
    }

    /// The driver that knows a claim, without asking its cluster.
    pub(super) fn member_with(&self, id: &ClaimId) -> Option<Arc<Member>> {
        let mut members = self.members_in_use().into_iter();
        let first = members.find(|member| member.driver.step(|it, now| it.has_claim(now, id)))?;
        Some(self.member_owning(id).unwrap_or(first))
    }

    /// As [`Self::member_with`], if the id cannot refer to a newer claim at another cluster.
    pub(super) fn member_owning(&self, id: &ClaimId) -> Option<Arc<Member>> {
        let mut members = self.members_in_use().into_iter();
        members.find(|member| member.driver.step(|it, now| it.owns_id(now, id)))
    }

    /// The driver for a new claim.
    ///
    /// # Errors
    /// The locks are in different clusters.
    pub(super) async fn member_for_claim(
        &self,
        id: &ClaimId,
        request: &ClaimRequest,
    ) -> Result<Option<Arc<Member>>, ClaimError> {
        if let Some(member) = self.member_with(id) {
            return Ok(Some(member));
        }
        let names: Vec<&LockName> = request.locks.iter().map(|lock| &lock.name).collect();
        match self.common_cluster(&names).await? {
            None => Ok(Some(self.home().clone())),
            Some(name) => Ok(self.member(&name)),
        }
    }

    /// The name of the cluster that serves all these locks. `None` if it is not known.
    ///
    /// # Errors
    /// The locks are in different clusters.
    pub(super) async fn common_cluster(
        &self,
        names: &[&LockName],
    ) -> Result<Option<Arc<str>>, ClaimError> {
        let mut places = self.places_of(names);
        if places.len() > 1 {
            // Some of the locks may have moved since they were last used.
            let reads = names.iter();
            let reads =
                reads.map(|&name| self.read(GetLock::now(name.clone()), Consistency::Available));
            for read in join_all(reads).await {
                read?;
            }
            places = self.places_of(names);
        }
        match places.len() {
            0 | 1 => Ok(places.into_keys().next()),
            _ => Err(ClaimError::SpansClusters(places)),
        }
    }

    /// As [`Self::member_with`]. If no driver knows the claim, the first one answers.
    pub(super) fn known_member(&self, id: &ClaimId) -> Arc<Member> {
        let member = self.has_fleet().then(|| self.member_with(id)).flatten();
        member.unwrap_or_else(|| self.home().clone())
    }

    /// Whether a claim has gone to another cluster, so that the answer of this one does not count.
    pub(super) fn has_left(&self, id: &ClaimId, member: &Arc<Member>) -> bool {
        let present = self.member_owning(id);
        present.is_some_and(|present| !Arc::ptr_eq(&present, member))
    }

    /// The name of a cluster in the fleet; empty without a fleet.
    pub(super) fn cluster_name(&self, member: &Member) -> Arc<str> {
        match member.name.is_empty() {
            true => self.routes().home_name.clone().unwrap_or_default(),
            false => member.name.clone(),
        }
    }

    /// Accepts no new claims at any cluster.
    pub fn start_drain(&self) -> DrainView {
        let members = self.members_in_use();
        let views = members.iter().map(|member| member.driver.start_drain());
        let views: Vec<DrainView> = views.collect();
        DrainView {
            live_claims: views.iter().map(|view| view.live_claims).sum(),
            time_left: views
                .iter()
                .map(|view| view.time_left)
                .max()
                .unwrap_or_default(),
        }
    }

    /// Waits until a drain starts.
    pub async fn wait_for_drain_start(&self) {
        self.home().driver.wait_for_drain_start().await;
    }

    /// Waits until no claim holds at any cluster, but not longer than the drain timeout.
    pub async fn wait_until_drained(&self) {
        let members = self.members_in_use();
        join_all(members.iter().map(|it| it.driver.wait_until_drained())).await;
    }

    /// See [`crate::runtime::driver::Driver::wait_until_resumed`].
    pub async fn wait_until_resumed(&self) {
        let members = self.members_in_use();
        join_all(members.iter().map(|it| it.driver.wait_until_resumed())).await;
    }

    /// Stops all drivers without waiting for holders.
    pub async fn shutdown(&self) {
        let members = self.members_in_use();
        join_all(members.iter().map(|it| it.driver.shutdown())).await;
    }

    /// The locks by cluster.
    fn places_of(&self, names: &[&LockName]) -> BTreeMap<Arc<str>, Vec<LockName>> {
        let mut places: BTreeMap<Arc<str>, Vec<LockName>> = BTreeMap::new();
        for name in names {
            let slot = self.slot_of(name);
            if let Some(owner) = self.routes().placement.owner(slot) {
                let locks = places.entry(owner.clone()).or_default();
                locks.push(LockName::clone(name));
            }
        }
        places
    }

    fn observer(&self, is_home: bool) -> Arc<dyn FleetObserver> {
        Arc::new(MemberObserver {
            sidecar: self.this.clone(),
            is_home,
        })
    }

    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock()
    }
}

/// Gets what one driver learns.
struct MemberObserver {
    sidecar: Weak<FleetSidecar>,
    /// Whether the driver is that of the configured nodes.
    is_home: bool,
}

impl FleetObserver for MemberObserver {
    fn update_fleet(&self, view: &FleetView) {
        let Some(sidecar) = self.sidecar.upgrade() else {
            return;
        };
        let mut routes = sidecar.routes();
        if self.is_home {
            routes.home_name = Some(view.fleet.own_name.clone());
        }
        let before = routes.placement.clusters().clone();
        let saved = routes
            .placement
            .update(view)
            .then(|| routes.placement.clone());
        let removed = routes.take_removed_members();
        drop(routes);
        for member in removed {
            tracing::info!(cluster = %member.name, "the cluster was removed from the fleet");
            tokio::spawn(async move { member.driver.shutdown().await });
            sidecar.mode_changed.notify_one();
        }
        sidecar.has_fleet.store(true, Ordering::Relaxed);
        if let Some(placement) = saved {
            sidecar.starter.save_placement(&placement);
            for (name, cluster) in placement.clusters() {
                if before.get(name).is_some_and(|old| {
                    old.id != cluster.id || old.grpc_addresses != cluster.grpc_addresses
                }) && let Some(member) = sidecar.started_member(name)
                {
                    member.driver.follow_replacement(cluster);
                }
            }
        }
    }

    fn continue_claim(&self, departed: DepartedClaim) {
        let Some(sidecar) = self.sidecar.upgrade() else {
            return;
        };
        sidecar.routes().placement.record_move(&departed.slot);
        let member = sidecar.member_for_slot(departed.slot.slot);
        // If the cluster is not known yet, the old one refuses the claim again until it is.
        let member = member.unwrap_or_else(|| sidecar.home().clone());
        let driver = &member.driver;
        driver.step(|manager, now| manager.adopt_claim(now, departed.claim));
    }

    fn mode_changed(&self) {
        if let Some(sidecar) = self.sidecar.upgrade() {
            sidecar.mode_changed.notify_one();
        }
    }
}
