//! Runs the lock manager. Each call, frame and timeout is one step under a lock, in the task where it arrives. There is
//! no `.await` under the lock.

use std::collections::HashMap;
use std::io;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::drain_state::Drain;
use super::held_frames::HeldFrames;
use super::simulated_outage::SimulatedOutage;
use super::telemetry::SidecarTelemetry;
use crate::claims::moving::DepartedClaim;
use crate::cluster_client::cluster_identity::{ClusterIdentity, ClusterLineage, NodeOrigin};
use crate::cluster_client::configured_clusters::ConfiguredClusters;
use crate::cluster_client::connection::{ConnectOptions, StreamHost};
use crate::cluster_client::frame::{
    ConnectFailure, IncomingFrame, OutgoingFrame, StreamExpectation,
};
use crate::cluster_client::links::Links;
use crate::cluster_client::nodes::{DISCOVERED_NODES_MAX, NodeDirectory};
use crate::cluster_client::policy_copy::PolicyCopy;
use crate::cluster_client::remembered_nodes::RememberedNodes;
use crate::cluster_client::stream_error::StreamError;
use crate::cluster_client::{connection, tunnel};
use crate::ids::{CallerId, StreamRef};
use crate::lock_manager::responses::{CallerResponse, CallerResult, Completion};
use crate::lock_manager::state::{LockManager, LockManagerConfig};
use crate::policies::Policies;
use crate::recovery::record::SavedState;
use crate::recovery::state_dir::StateDir;
use crate::recovery::state_writer::StateWriter;
use crate::service::{ModeReason, ModeStatus, OutageSwitch, SidecarMode, Unavailable};
use crate::session::safe_deadline::ClockMargin;
use sidelock_config::limits::SESSION_TTL_DEFAULT;
use sidelock_config::token_file::TokenFile;
use sidelock_platform::clock::{Instant, SharedClock};
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_queries::NamePrefix;
use sidelock_table::fleet::command::FleetCluster;
use sidelock_table::id::{ClaimId, SessionKey};
use sidelock_telemetry::metrics::sidecar_metrics::SidecarMetrics;
use sidelock_tls::chain::Usage;
use sidelock_tls::connector::Connector;
use sidelock_tls::credentials::Credentials;
use sidelock_wire::convert::fleet::FleetView;
use sidelock_wire::v1;

/// The longest sleep of the timer task. Its timer does not count the time in which the machine was suspended.
const TIMER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// As long as an election takes.
const RESUME_TIMEOUT: Duration = Duration::from_secs(2);
const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the metric of the certificate's remaining time is updated.
const CERTIFICATE_METRIC_INTERVAL: Duration = Duration::from_secs(10);

/// Settings of a sidecar.
#[derive(Clone)]
pub struct Config {
    /// HOST:PORT of each cluster node, at least one.
    pub core_addresses: Vec<String>,
    /// Settings of the lock manager. The driver itself sets `persist_claims`.
    pub lock_manager: LockManagerConfig,
    /// How long a drain waits for holders.
    pub drain_timeout: Duration,
    /// Metrics of the sidecar.
    pub metrics: Arc<SidecarMetrics>,
    /// Credentials for TLS with the cluster.
    pub tls: Option<Credentials>,
    /// File with a token that identifies the sidecar, instead of a certificate.
    pub token_file: Option<TokenFile>,
    /// Where the sidecar runs. If a node has the same region, cached reads go there.
    pub region: Arc<str>,
    /// The id of the cluster. Empty: that of most of the `core_addresses`.
    pub cluster_id: Arc<str>,
    /// Without it, the sidecar uses only one cluster.
    pub fleet_observer: Option<Arc<dyn FleetObserver>>,
    /// Whether the tests of apps may simulate outages and break locks. Only `sidelock dev` sets this.
    pub serves_test_kits: bool,
}

/// What a driver reports about the fleet of its cluster.
pub trait FleetObserver: Send + Sync {
    /// A node has sent what it knows of the fleet. Called before the replies in the same frame are handled.
    fn update_fleet(&self, view: &FleetView);
    /// The lock manager of another cluster must continue with this claim.
    fn continue_claim(&self, departed: DepartedClaim);
    /// The mode for the locks of this cluster has changed. Called under the driver's lock.
    fn mode_changed(&self);
}

impl Config {
    /// The defaults for these cluster nodes. `identity` is the name of the sidecar, for people.
    pub fn new(cores: Vec<String>, identity: String) -> Self {
        Self {
            lock_manager: LockManagerConfig {
                node_count: cores.len(),
                session_ttl: SESSION_TTL_DEFAULT,
                identity: identity.into(),
                clock_margin: ClockMargin {
                    drift_max_ppm: 10_000,
                    reserve: Duration::from_millis(100),
                },
                no_quorum_after: Duration::from_secs(3),
                name_prefix: NamePrefix::default(),
                delegations_enabled: true,
                persist_claims: false,
                memory: MemoryBudget::default(),
                rng_seed: rand::rng().random(),
            },
            core_addresses: cores,
            drain_timeout: Duration::from_secs(20),
            metrics: Arc::default(),
            tls: None,
            token_file: None,
            region: "".into(),
            cluster_id: "".into(),
            fleet_observer: None,
            serves_test_kits: false,
        }
    }
}

/// A running sidecar.
pub struct Driver {
    pub(crate) clock: SharedClock,
    node_directory: Mutex<NodeDirectory>,
    links: Links,
    /// The index of the tunnel's stream, after those of all nodes.
    pub(crate) tunnel_node: usize,
    pub(crate) connect_options: ConnectOptions,
    state: Mutex<DriverState>,
    /// Saves the records for a later process, if there is a state directory.
    pub(super) state_writer: Option<StateWriter>,
    /// Wakes the stream of a node when there is a frame for it.
    stream_wakers: Vec<AtomicWaker>,
    /// Wakes the timer task when something is due before it wakes by itself.
    deadline_changed: Notify,
    last_stream_number: AtomicU64,
    cluster_identity: ClusterIdentity,
    configured_clusters: Mutex<ConfiguredClusters>,
    pub(crate) drain: Drain,
    pub(crate) policies: Policies,
    policy_copy: Mutex<PolicyCopy>,
    pub(crate) name_prefix: NamePrefix,
    pub(crate) no_quorum_after: Duration,
    pub(crate) memory: MemoryBudget,
    /// See [`Config::region`].
    region: Arc<str>,
    pub(crate) telemetry: SidecarTelemetry,
    pub(crate) mode_status: watch::Sender<ModeStatus>,
    fleet_observer: Option<Arc<dyn FleetObserver>>,
    /// `None` once it is stopped.
    tasks: Mutex<Option<JoinSet<()>>>,
}

/// The state that the mutex protects.
pub(crate) struct DriverState {
    pub(crate) lock_manager: LockManager,
    response_senders: HashMap<CallerId, oneshot::Sender<CallerResponse>>,
    held_frames: HeldFrames,
    /// See [`Config::serves_test_kits`].
    simulated_outage: Option<SimulatedOutage>,
    /// When the timer task wakes.
    timer_deadline: Option<Instant>,
}

impl Driver {
    /// Starts a sidecar, which serves at once. Must be called within a tokio runtime.
    pub fn start(config: Config, clock: SharedClock) -> Arc<Self> {
        let manager = LockManager::new(config.lock_manager.clone(), clock.now());
        Self::start_with(config, clock, manager, None, None)
    }

    /// As [`Self::start`], with a state directory. Continues from what an earlier process has left there. Blocks on the disk.
    pub fn resume(
        config: Config,
        clock: SharedClock,
        (state_dir, saved): (StateDir, Option<SavedState>),
    ) -> io::Result<Arc<Self>> {
        let settings = LockManagerConfig {
            persist_claims: true,
            ..config.lock_manager.clone()
        };
        let now = clock.now();
        let manager = match saved {
            Some(mut saved) => {
                if !StateDir::is_in_memory(state_dir.path()) {
                    saved.assume_renewed(now);
                }
                LockManager::resume(settings, saved, now)
            }
            None => LockManager::new(settings, now),
        };
        if manager.live_claims() > 0 {
            let claims = manager.live_claims();
            tracing::info!(claims, "continuing with the claims of an earlier process");
        }
        let nodes = RememberedNodes::load(state_dir.path(), &config.core_addresses);
        let writer = StateWriter::create(state_dir, &manager.snapshot_records(now))?;
        let driver = Self::start_with(config, clock, manager, Some(writer), Some(&nodes));
        driver.spawn(nodes.keep_saved(Arc::clone(&driver)));
        Ok(driver)
    }

    /// As [`Self::start`], with a state directory that has no claims. Does not wait for the disk.
    pub fn start_saving(config: Config, clock: SharedClock, dir: PathBuf) -> io::Result<Arc<Self>> {
        let settings = LockManagerConfig {
            persist_claims: true,
            ..config.lock_manager.clone()
        };
        let now = clock.now();
        let manager = LockManager::new(settings, now);
        let writer = StateWriter::create_in_background(dir, &manager.snapshot_records(now), now)?;
        Ok(Self::start_with(config, clock, manager, Some(writer), None))
    }

    /// The fleet has a restored cluster in the place of this driver's, perhaps at other addresses. Or the cluster has other
    /// nodes, which matters only if none of the known ones can report that.
    pub(crate) fn follow_replacement(self: &Arc<Self>, cluster: &FleetCluster) {
        let is_connected = self.step(|manager, _| manager.streams().next().is_some());
        if self.cluster_identity.id() == cluster.id && is_connected {
            return;
        }
        self.cluster_identity.expect_replacement(cluster.id.clone());
        let addresses = cluster.grpc_addresses.iter().map(ToString::to_string);
        self.node_directory().expect_members_at(addresses);
        self.connect_to_missing_members();
    }

    fn connect_to_missing_members(self: &Arc<Self>) {
        let (added, missing_count) = {
            let mut nodes = self.node_directory();
            (nodes.add_missing_members(), nodes.missing_members().count())
        };
        if missing_count > 0 {
            tracing::warn!(
                missing_count,
                "too many cluster nodes; not connecting to all"
            );
        }
        for (node, address) in added {
            let host = Arc::clone(self);
            self.spawn(connection::maintain_discovered_stream(host, node, address));
        }
    }

    fn start_with(
        config: Config,
        clock: SharedClock,
        mut manager: LockManager,
        state_writer: Option<StateWriter>,
        remembered: Option<&RememberedNodes>,
    ) -> Arc<Self> {
        manager.enable_telemetry();
        // The fleet's map names a cluster by its id, which counts more than addresses that may be outdated.
        let configured_clusters = match config.cluster_id.is_empty() {
            true => ConfiguredClusters::new(&config.core_addresses),
            false => ConfiguredClusters::default(),
        };
        if manager.lineage().id.is_empty() {
            manager.set_lineage(ClusterLineage::of_id(config.cluster_id));
        }
        let lineage = manager.lineage().clone();
        let mode_status = watch::Sender::new(manager.mode_status());
        let nodes_max = config.core_addresses.len() + DISCOVERED_NODES_MAX;
        let connect_options = ConnectOptions {
            connector: Connector::new(config.tls),
            sidecar_name: config.lock_manager.identity.clone(),
            name_prefix: config.lock_manager.name_prefix.own().clone(),
            token_file: config.token_file,
        };
        let telemetry = SidecarTelemetry::new(
            clock.now(),
            config.metrics,
            config.lock_manager.identity,
            config.lock_manager.name_prefix.clone(),
        );
        let driver = Arc::new(Self {
            clock,
            policies: Policies::default(),
            policy_copy: Mutex::default(),
            name_prefix: config.lock_manager.name_prefix.clone(),
            no_quorum_after: config.lock_manager.no_quorum_after,
            memory: config.lock_manager.memory,
            region: config.region,
            stream_wakers: (0..=nodes_max).map(|_| AtomicWaker::new()).collect(),
            links: Links::default(),
            tunnel_node: nodes_max,
            state: Mutex::new(DriverState {
                lock_manager: manager,
                response_senders: HashMap::new(),
                held_frames: HeldFrames::default(),
                simulated_outage: config.serves_test_kits.then(SimulatedOutage::default),
                timer_deadline: None,
            }),
            state_writer,
            deadline_changed: Notify::new(),
            last_stream_number: AtomicU64::new(0),
            cluster_identity: ClusterIdentity::new(lineage),
            configured_clusters: Mutex::new(configured_clusters),
            drain: Drain::new(config.drain_timeout),
            telemetry,
            mode_status,
            fleet_observer: config.fleet_observer,
            // A stream can discover members, and spawn tasks for them, before this function returns.
            tasks: Mutex::new(Some(JoinSet::new())),
            node_directory: Mutex::new(NodeDirectory::new(config.core_addresses.clone())),
            connect_options,
        });
        if let Some(nodes) = remembered {
            let (cluster_id, addresses) = (nodes.cluster_id.clone(), nodes.addresses.clone());
            driver
                .node_directory()
                .remember_members(cluster_id, addresses);
            driver.connect_to_missing_members();
        }
        for (node, address) in config.core_addresses.into_iter().enumerate() {
            driver.spawn(connection::maintain_stream(
                Arc::clone(&driver),
                node,
                address,
            ));
        }
        if let Some(credentials) = driver.connect_options.connector.credentials().cloned() {
            let metrics = Arc::clone(&driver.telemetry.metrics);
            driver.spawn(async move {
                let report = async {
                    loop {
                        metrics.set_certificate_seconds(credentials.certificate_seconds_left());
                        tokio::time::sleep(CERTIFICATE_METRIC_INTERVAL).await;
                    }
                };
                tokio::select! {
                    () = credentials.watch(Usage::Client) => {}
                    () = report => {}
                }
            });
        }
        driver.spawn(tunnel::maintain_tunnel(Arc::clone(&driver), nodes_max));
        driver.spawn(Arc::clone(&driver).run_timers());
        driver.spawn(Arc::clone(&driver).follow_state_writer());
        driver
    }

    /// Waits until the cluster has confirmed the session of an earlier process, but not long. Before that, all requests of
    /// apps would be refused, although nothing is wrong.
    pub async fn wait_until_resumed(&self) {
        let resumed = async {
            // Each step also updates the mode. Without requests of apps, there are few other steps.
            while self.step(|manager, _| manager.mode_status().mode) == SidecarMode::Jeopardy {
                sleep(RESUME_POLL_INTERVAL).await;
            }
        };
        if timeout(RESUME_TIMEOUT, resumed).await.is_err() {
            tracing::info!("the cluster has not confirmed the session of the earlier process yet");
        }
    }

    pub(crate) fn outage_switch(self: &Arc<Self>) -> Option<OutageSwitch> {
        self.lock_state().simulated_outage.as_ref()?;
        let driver = Arc::clone(self);
        Some(Box::new(move |is_on| {
            driver.step_state(|state, now| {
                let change = state.simulated_outage.as_mut().and_then(|it| it.set(is_on));
                if let Some((stream, frame)) = change {
                    state.lock_manager.receive_frame(now, stream, frame);
                    state.lock_manager.advance(now);
                }
            });
        }))
    }

    /// Ends the streams and the timer task.
    pub(crate) async fn stop_tasks(&self) {
        let tasks = self.tasks().take();
        if let Some(mut tasks) = tasks {
            tasks.shutdown().await;
        }
    }

    /// Does nothing once the driver is stopped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = self.tasks().as_mut() {
            tasks.spawn(task);
        }
    }

    fn tasks(&self) -> MutexGuard<'_, Option<JoinSet<()>>> {
        self.tasks.lock()
    }

    /// One step of the lock manager, and everything that follows from it.
    pub(crate) fn step<R>(&self, act: impl FnOnce(&mut LockManager, Instant) -> R) -> R {
        self.step_state(|state, now| act(&mut state.lock_manager, now))
    }

    /// As [`Self::step`], with the driver's own state.
    pub(super) fn step_state<R>(&self, act: impl FnOnce(&mut DriverState, Instant) -> R) -> R {
        let mut state = self.lock_state();
        // The clock is read under the lock, because waiting for the lock takes time.
        let now = self.clock.now();
        state.lock_manager.advance(now);
        let result = act(&mut state, now);
        self.save_changes(&mut state, now);
        self.telemetry
            .record_events(now, state.lock_manager.take_telemetry_events());
        state.send_responses();
        self.drain.update(&state.lock_manager);
        self.publish_mode(&state.lock_manager);
        let nodes_with_frames: SmallVec<usize, 4> = state
            .lock_manager
            .streams()
            .filter(|stream| state.lock_manager.has_frame(now, *stream))
            .map(|stream| stream.node)
            .collect();
        let next = state.lock_manager.next_wake(now);
        let is_sooner =
            next.is_some_and(|next| state.timer_deadline.is_none_or(|planned| next < planned));
        if is_sooner {
            state.timer_deadline = next;
        }
        let departed_claims = state.lock_manager.take_departed_claims();
        drop(state);
        if let Some(observer) = &self.fleet_observer {
            for departed in departed_claims {
                observer.continue_claim(departed);
            }
        }
        for node in nodes_with_frames {
            self.stream_wakers[node].wake();
        }
        if is_sooner {
            self.deadline_changed.notify_one();
        }
        result
    }

    /// As [`Self::step`], for a call that may have to wait for its response.
    pub(crate) fn step_or_wait<'a, T>(
        &'a self,
        id: Option<&'a ClaimId>,
        act: impl FnOnce(&mut LockManager, Instant) -> Completion<T>,
    ) -> Result<T, PendingCall<'a, T>> {
        self.step_state(|state, now| match act(&mut state.lock_manager, now) {
            Completion::Ready(done) => Ok(done),
            Completion::Pending(caller) => Err(PendingCall {
                driver: self,
                claim_id: id,
                caller,
                response: Some(state.register_caller(caller)),
                result: PhantomData,
            }),
        })
    }

    /// Makes a call and waits for its result. Only for calls that the lock manager answers by a deadline of its own.
    pub(super) async fn ask<T: CallerResult>(
        &self,
        act: impl FnOnce(&mut LockManager, Instant) -> Completion<T>,
    ) -> Result<T, Unavailable> {
        match self.step_or_wait(None, act) {
            Ok(result) => Ok(result),
            Err(waiting) => waiting.result().await.ok_or(Unavailable::Draining),
        }
    }

    /// Makes a call about a claim, and repeats it whenever the claim has changed. `None` if a response has taken longer than
    /// `bound` allows at that time.
    pub(super) async fn ask_within<T: CallerResult>(
        &self,
        id: Option<&ClaimId>,
        bound: impl Fn() -> Option<Duration>,
        act: impl Fn(&mut LockManager, Instant) -> Completion<T>,
    ) -> Option<T> {
        loop {
            let bound = bound();
            let response = match (self.step_or_wait(id, &act), bound) {
                (Ok(result), _) => return Some(result),
                (Err(waiting), None) => waiting.response().await?,
                (Err(waiting), Some(bound)) => waiting.response_within(bound).await?,
            };
            if !matches!(response, CallerResponse::ClaimChanged) {
                return result_in(response);
            }
        }
    }

    /// Makes a step whenever something is due.
    async fn run_timers(self: Arc<Self>) {
        loop {
            self.telemetry.end_overdue_spans(self.clock.now());
            let sleep = self.step_state(|state, now| {
                state.timer_deadline = state.lock_manager.next_wake(now);
                state
                    .timer_deadline
                    .map_or(TIMER_CHECK_INTERVAL, |at| at.since(now))
            });
            tokio::select! {
                () = tokio::time::sleep(sleep.min(TIMER_CHECK_INTERVAL)) => {}
                () = self.deadline_changed.notified() => {}
            }
        }
    }

    /// Saves what a later process must know. Responses and frames that report the changes wait for the write.
    fn save_changes(&self, state: &mut DriverState, now: Instant) {
        if let Some(writer) = &self.state_writer {
            let records = state.lock_manager.take_records();
            writer.save(now, &records, &state.lock_manager);
            let are_delayed = state.held_frames.are_delayed(writer, now);
            state.lock_manager.set_frames_delayed(now, are_delayed);
        }
    }

    /// Provides the writer with snapshots, and wakes the streams whose frames it has saved.
    async fn follow_state_writer(self: Arc<Self>) {
        let Some(writer) = self.deferred_writer() else {
            return;
        };
        loop {
            writer.wants_step().await;
            let streams: Vec<StreamRef> =
                self.step_state(|state, _| state.held_frames.saved_streams(writer).collect());
            for stream in streams {
                self.stream_wakers[stream.node].wake();
            }
        }
    }

    /// The next frame, or the part of it that waits for no write.
    fn take_saved_frame(&self, stream: StreamRef) -> Option<OutgoingFrame> {
        self.step_state(|state, now| {
            let Some(writer) = self.deferred_writer() else {
                return state.lock_manager.take_frame(now, stream);
            };
            if let Some(frame) = state.held_frames.take_saved(writer, stream) {
                return Some(frame);
            }
            let frame = state.lock_manager.take_frame(now, stream)?;
            // Claims get their numbers with the frame.
            self.save_changes(state, now);
            state.held_frames.filter(writer, stream, frame)
        })
    }

    fn subscribe_to_policies(&self, frame: &mut OutgoingFrame) {
        if frame.open_session.is_some() {
            frame.policy_subscription = Some(v1::PolicySubscription {
                shared_prefixes: self.name_prefix.shared().to_vec(),
                digest: self.policy_copy().digest(),
            });
        }
    }

    fn update_policies(&self, frame: &mut IncomingFrame) -> Result<(), StreamError> {
        let mut copy = self.policy_copy();
        if let Some(policies) = copy.update(frame)? {
            let own = self.name_prefix.own_policies(&policies);
            self.telemetry.set_policies(&own);
            self.policies.replace(policies);
        }
        Ok(())
    }

    fn policy_copy(&self) -> MutexGuard<'_, PolicyCopy> {
        self.policy_copy.lock()
    }

    /// Logs the mode and wakes everybody who waits for it, if it has changed.
    fn publish_mode(&self, manager: &LockManager) {
        let status = manager.mode_status();
        let has_changed = self.mode_status.send_if_modified(|before| {
            let has_changed = *before != status;
            *before = status;
            has_changed
        });
        if has_changed {
            if let Some(observer) = &self.fleet_observer {
                observer.mode_changed();
            }
            let mode = status.mode.as_str();
            let reason = status.reason.map_or("", ModeReason::as_str);
            match status.reason {
                // A drain was requested, so it is no reason to warn.
                Some(ModeReason::Draining) => tracing::info!(mode, reason, "sidecar mode changed"),
                Some(ModeReason::Outage(_)) => {
                    tracing::warn!(mode, reason, cause = %manager.session().outage(), "sidecar mode changed");
                }
                _ => tracing::warn!(mode, reason, "sidecar mode changed"),
            }
        }
    }

    /// The lock is held only for short steps. The state is used again even after a panic.
    fn lock_state(&self) -> MutexGuard<'_, DriverState> {
        self.state.lock()
    }
}

impl StreamHost for Driver {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn connect_options(&self) -> &ConnectOptions {
        &self.connect_options
    }

    fn node_directory(&self) -> MutexGuard<'_, NodeDirectory> {
        self.node_directory.lock()
    }

    fn links(&self) -> &Links {
        &self.links
    }

    fn session_key(&self) -> SessionKey {
        self.lock_state().lock_manager.session().lease().key()
    }

    fn known_leader(&self) -> Option<(u64, Arc<str>)> {
        let state = self.lock_state();
        let leader = state.lock_manager.session().node_reports().leader()?;
        Some((leader.raft_id, leader.address))
    }

    fn expectation_of(&self, stream: StreamRef) -> StreamExpectation {
        let state = self.lock_state();
        state.lock_manager.expectation_of(self.clock.now(), stream)
    }

    /// Only a node that answers can name further members. An unreachable address does not lead to another way around
    /// it, because it may be a proxy that must be used.
    fn connect_to_members(self: &Arc<Self>, members: &v1::Members) {
        let listed = members.nodes.iter();
        let listed = listed.map(|node| (node.id, node.address.clone()));
        self.node_directory()
            .update_members(members.index, listed.collect());
        self.connect_to_missing_members();
    }

    fn cluster_identity(&self) -> &ClusterIdentity {
        &self.cluster_identity
    }

    fn check_cluster(&self, frame: &v1::CoreFrame) -> Result<(), StreamError> {
        let theirs = frame.cluster_id.as_str();
        let lineage = || ClusterLineage::of_frame(frame);
        let change_cluster = |origin| match origin {
            NodeOrigin::Same | NodeOrigin::Other => {}
            NodeOrigin::First => {
                self.step(|manager, _| manager.set_lineage(lineage()));
            }
            NodeOrigin::Successor => {
                tracing::warn!(
                    cluster_id = theirs,
                    "the cluster was restored from a backup: all claims are lost, except for durable ones"
                );
                self.step(|manager, now| manager.change_cluster(now, lineage()));
            }
        };
        let identity = &self.cluster_identity;
        match identity.compare(frame, change_cluster) {
            NodeOrigin::Same | NodeOrigin::First | NodeOrigin::Successor => Ok(()),
            NodeOrigin::Other => Err(StreamError::OtherCluster {
                ours: identity.id(),
                theirs: theirs.to_owned(),
            }),
        }
    }

    fn configured_clusters(&self) -> MutexGuard<'_, ConfiguredClusters> {
        self.configured_clusters.lock()
    }

    fn review_cluster(&self) {
        let configured = self.configured_clusters();
        let contradiction = configured.contradiction(&self.cluster_identity.family());
        self.step(|manager, now| {
            if let Some(cause) = &contradiction
                && !manager.session().is_contradicted()
            {
                tracing::error!(%cause, "sidecar grants no more locks");
            }
            manager.set_contradiction(now, contradiction);
        });
        drop(configured);
        self.links.notify_change();
    }

    fn new_stream(&self, node: usize) -> StreamRef {
        let number = self.last_stream_number.fetch_add(1, Ordering::Relaxed) + 1;
        StreamRef { node, number }
    }

    fn add_stream(&self, stream: StreamRef) {
        self.step(|manager, now| manager.add_stream(now, stream));
    }

    fn remove_stream(&self, stream: StreamRef) {
        self.step_state(|state, now| {
            state.held_frames.remove_stream(stream);
            state.lock_manager.remove_stream(now, stream);
        });
    }

    fn record_connect_failure(&self, node: usize, failure: Option<ConnectFailure>) {
        self.step(|manager, _| manager.record_connect_failure(node, failure));
    }

    fn receive_frame(
        &self,
        stream: StreamRef,
        mut frame: IncomingFrame,
    ) -> Result<(), StreamError> {
        self.update_policies(&mut frame)?;
        if let Some(fleet) = frame.fleet.take()
            && let Some(observer) = &self.fleet_observer
        {
            observer.update_fleet(&fleet);
        }
        let is_near = !self.region.is_empty() && *self.region == *frame.region;
        self.step_state(|state, now| {
            if is_near {
                state.lock_manager.prefer_for_reads(stream);
            }
            if let Some(outage) = &mut state.simulated_outage {
                outage.rewrite(stream, &mut frame);
            }
            state.lock_manager.receive_frame(now, stream, frame);
        });
        Ok(())
    }

    /// The frame has the cluster's id, so that no node of another cluster opens a session.
    fn first_frame(&self, stream: StreamRef) -> Option<OutgoingFrame> {
        if self.cluster_identity.id().is_empty() {
            return None;
        }
        let is_saved = |writer: &StateWriter| writer.has_passed(writer.session_barrier());
        if !self.deferred_writer().is_none_or(is_saved) {
            return None;
        }
        let mut frame = self.step(|manager, now| manager.first_frame(now, stream))?;
        self.subscribe_to_policies(&mut frame);
        Some(frame)
    }

    fn take_frame(&self, stream: StreamRef) -> Option<OutgoingFrame> {
        // The step reads the clock right before, and safe deadlines count from that time.
        let mut frame = self.take_saved_frame(stream)?;
        let now = self.clock.now();
        frame.set_send_time(now);
        self.subscribe_to_policies(&mut frame);
        if frame.is_for_leader() && frame.open_session.is_none() {
            frame.attempts = self.telemetry.take_attempts(now);
            frame.local_waits = self.telemetry.take_local_waits(now);
        }
        Some(frame)
    }

    fn has_frame(&self, stream: StreamRef) -> bool {
        let state = self.lock_state();
        let is_saved = |writer| {
            state
                .held_frames
                .saved_streams(writer)
                .any(|of| of == stream)
        };
        state.lock_manager.has_frame(self.clock.now(), stream)
            || self.deferred_writer().is_some_and(is_saved)
    }

    fn register_waker(&self, node: usize, waker: &Waker) {
        self.stream_wakers[node].register(waker);
    }
}

impl DriverState {
    /// A receiver for the response to this caller.
    pub(crate) fn register_caller(
        &mut self,
        caller: CallerId,
    ) -> oneshot::Receiver<CallerResponse> {
        let (sender, receiver) = oneshot::channel();
        self.response_senders.insert(caller, sender);
        receiver
    }

    /// Sends the responses that are ready.
    fn send_responses(&mut self) {
        for (caller, answer) in self.lock_manager.take_responses() {
            if let Some(sender) = self.response_senders.remove(&caller)
                && sender.send(answer).is_err()
            {
                // The caller is leaving at this moment. `PendingCall::drop` notifies the lock manager.
                tracing::trace!(?caller, "nobody waits for this response any more");
            }
        }
    }
}

/// A call that waits for its response. If it is dropped before, it cancels its claim, unless the claim has `queue` or
/// other callers.
pub(crate) struct PendingCall<'a, T> {
    driver: &'a Driver,
    claim_id: Option<&'a ClaimId>,
    caller: CallerId,
    /// `None` once the response was taken.
    response: Option<oneshot::Receiver<CallerResponse>>,
    result: PhantomData<T>,
}

impl<T: CallerResult> PendingCall<'_, T> {
    /// For calls that are never repeated. `None` if the sidecar has stopped.
    pub(crate) async fn result(self) -> Option<T> {
        result_in(self.response().await?)
    }

    async fn response(mut self) -> Option<CallerResponse> {
        let response = self.response.as_mut()?.await;
        self.response = None;
        response.ok()
    }

    /// The response, or `None` after `bound`, or later if the cluster is slow then. A timeout of the lock
    /// manager that is due by then comes first.
    async fn response_within(mut self, bound: Duration) -> Option<CallerResponse> {
        let (driver, receiver) = (self.driver, self.response.as_mut()?);
        let extension = || driver.step(|manager, _| manager.session().timeout_extension());
        // No response is kept across an await, so that the future, of which each bound claim has one, stays small.
        let answer = 'answer: {
            if let Ok(answer) = timeout(bound, &mut *receiver).await {
                break 'answer Ok(answer);
            }
            timeout(extension(), &mut *receiver).await
        };
        let answer = match answer {
            Ok(answer) => answer.ok(),
            Err(_elapsed) => {
                driver.step(|_, _| ());
                Some(receiver.try_recv().ok()?)
            }
        };
        self.response = None;
        answer
    }
}

impl<T> Drop for PendingCall<'_, T> {
    fn drop(&mut self) {
        let Some(mut receiver) = self.response.take() else {
            return;
        };
        self.driver.step_state(|state, now| {
            state.response_senders.remove(&self.caller);
            match receiver.try_recv() {
                Ok(response) => state.lock_manager.discard_response(now, &response),
                Err(_none) => state
                    .lock_manager
                    .cancel_caller(now, self.caller, self.claim_id),
            }
        });
    }
}

fn result_in<T: CallerResult>(response: CallerResponse) -> Option<T> {
    let result = T::of(response);
    if result.is_none() {
        tracing::error!("the lock manager sent the response to another kind of call");
    }
    result
}
