//! One node with the real Raft group and lock table. Its tokio runtime advances only with the simulated time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use sidelock::core::leadership::failover;
use sidelock::core::leadership::policy::LeadershipPolicy;
use sidelock::core::leadership::runner::PolicyRunner;
use sidelock::core::membership::change::MembershipManager;
use sidelock::core::raft::group::{LogRetention, RaftGroup};
use sidelock::core::raft::leader_evidence::AppendStreamGuard;
use sidelock::core::raft::network::ReplicaId;
use sidelock::core::raft::service::RaftService;
use sidelock::core::raft_types::{Member, Membership};
use sidelock::core::replica::applied_times::AppliedTimesLog;
use sidelock::core::replica::replicated_table::ReplicatedTable;
use sidelock::core::settings::known::KnownSettings;
use sidelock::core::storage::data_dir::Storage;
use sidelock::core::storage::state_machine::InitialState;
use sidelock::core::streams::sidecar_stream::{ConnectedSidecar, SidecarStream};
use sidelock::core::timings::RaftTimings;
use sidelock::platform::clock::{Clock, Instant};
use sidelock::table::Table;
use sidelock::wire::v1;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tonic::Status;

use crate::disk::Disk;
use crate::log;
use crate::node_settings::SimulatedSettings;
use crate::raft_network::{Call, Calls, Method, Network, Receiver, Reply};

/// Small numbers, so that nodes often take snapshots and purge their logs.
const RETENTION: LogRetention = LogRetention {
    entries_per_snapshot: 60,
    entries_retained: 10,
    bytes_per_snapshot: u64::MAX,
    bytes_retained: u64::MAX,
};

/// Only clusters of five have a node that prefers to lead.
const PREFERRED_NODE: u16 = 4;

/// A clock that shows the simulated time.
#[derive(Debug, Default)]
pub struct SimulatedClock(AtomicU64);

impl Clock for SimulatedClock {
    fn now(&self) -> Instant {
        Instant::from_boot(Duration::from_micros(self.0.load(Ordering::Relaxed)))
    }
}

/// How a clock differs from the simulated time.
#[derive(Debug, Clone, Copy)]
pub struct ClockDrift {
    pub offset_us: u64,
    /// By how many parts per million the clock is faster.
    pub drift_ppm: i64,
}

impl ClockDrift {
    /// The time that the clock shows, in microseconds.
    pub fn local_us(self, now_us: u64) -> u64 {
        let now = i64::try_from(now_us).expect("a short run");
        self.offset_us + (now + now * self.drift_ppm / 1_000_000).unsigned_abs()
    }
}

/// New frames for sidecars. `None` means that the node has ended the stream.
pub type Frames = Arc<Mutex<Vec<(StreamId, Option<v1::CoreFrame>)>>>;
/// New replies to calls.
pub type Replies = Arc<Mutex<Vec<SentReply>>>;

/// A reply that was not delivered yet. `from` and `to` are Raft ids.
pub struct SentReply {
    pub from: u64,
    pub to: u64,
    pub caller: tokio::sync::oneshot::Sender<Reply>,
    pub reply: Reply,
}

/// The `number`th stream from a pod to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    pub pod: usize,
    pub node: usize,
    pub number: u64,
}

/// The outgoing messages of all nodes.
#[derive(Clone, Default)]
pub struct NodeOutputs {
    pub calls: Calls,
    pub replies: Replies,
    pub frames: Frames,
}

pub fn lock<T>(mutex: &Mutex<T>) -> parking_lot::MutexGuard<'_, T> {
    mutex.lock()
}

pub struct Node {
    pub member: Member,
    pub cluster_id: String,
    /// The first state of a cluster that was restored from a backup.
    pub initial_state: Option<(InitialState, Membership)>,
    pub clock_drift: ClockDrift,
    pub retention: LogRetention,
    pub settings: SimulatedSettings,
    pub paused_until: u64,
    pub disk_slow_until: u64,
    pub next_fsync_fails: bool,
    pub disk: Disk,
    dir: TempDir,
    clock: Arc<SimulatedClock>,
    outputs: NodeOutputs,
    process: Option<Process>,
}

struct Process {
    runtime: Runtime,
    running: Arc<OnceLock<Running>>,
    failed: Arc<Mutex<Option<String>>>,
    /// The time until which the process has run, in milliseconds of the node's clock.
    ran_until_ms: u64,
    was_paused: bool,
    /// The last applied entry at the last call of [`Node::take_table_change`].
    seen_index: Option<u64>,
    /// The last term in which it has sent a leadership transfer.
    transfer_term: Option<u64>,
    /// By the Raft id of the sender. Simulated appends are single calls, so the first one counts as opening the stream.
    append_streams: BTreeMap<u64, AppendStreamGuard>,
}

/// The parts of a process that exist after its start.
#[derive(Clone)]
pub struct Running {
    pub group: RaftGroup,
    pub table: ReplicatedTable,
    pub manager: MembershipManager,
    receiver: Arc<Receiver>,
}

impl Node {
    pub fn new(
        cluster_id: String,
        member: Member,
        clock_drift: ClockDrift,
        outputs: NodeOutputs,
    ) -> Self {
        Self {
            member,
            cluster_id,
            initial_state: None,
            clock_drift,
            retention: RETENTION,
            settings: SimulatedSettings::default(),
            paused_until: 0,
            disk_slow_until: 0,
            next_fsync_fails: false,
            disk: Disk::default(),
            dir: new_dir(),
            clock: Arc::default(),
            outputs,
            process: None,
        }
    }

    pub fn id(&self) -> u64 {
        self.member.raft_id()
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// `None` if the process is down or still starting.
    pub fn running(&self) -> Option<&Running> {
        self.process.as_ref()?.running.get()
    }

    pub fn serves(&self) -> bool {
        self.running()
            .is_some_and(|running| running.group.leadership().borrow().serving)
    }

    fn term(&self) -> Option<u64> {
        Some(self.running()?.group.leadership().borrow().term)
    }

    pub fn record_transfer(&mut self) {
        if let (term, Some(process)) = (self.term(), &mut self.process) {
            process.transfer_term = term;
        }
    }

    /// A leader that has begun a transfer still reports that it serves, but refuses all proposals for the rest of its term.
    pub fn accepts_proposals(&self) -> bool {
        self.serves() && self.process.as_ref().and_then(|it| it.transfer_term) != self.term()
    }

    pub fn table<R>(&self, read: impl FnOnce(&Table, u64) -> R) -> Option<R> {
        self.running()
            .map(|running| running.group.applied_table().read(read))
    }

    /// Whether the node has loaded its table or applied an entry since the last call.
    pub fn take_table_change(&mut self) -> bool {
        let index = self.table(|_, index| index);
        let process = self.process.as_mut();
        process.is_some_and(|it| std::mem::replace(&mut it.seen_index, index) != index)
    }

    /// Starts the process. `first_members` is set for the node that forms the cluster.
    pub fn start(&mut self, now_us: u64, first_members: Option<Vec<Member>>) {
        let local_us = self.clock_drift.local_us(now_us);
        self.clock.0.store(local_us, Ordering::Relaxed);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime can be built");
        let (running, failed) = (Arc::default(), Arc::default());
        let storage = Storage::open_with_syncer(
            self.dir.path(),
            Arc::new(self.disk.clone()),
            Arc::new(self.disk.clone()),
            self.clock.clone(),
        );
        let storage = storage.expect("synced data can be read");
        runtime.spawn(run_process(ProcessParts {
            member: self.member.clone(),
            cluster_id: self.cluster_id.clone(),
            initial_state: self.initial_state.clone(),
            storage,
            retention: self.retention,
            settings: self.settings.clone(),
            calls: self.outputs.calls.clone(),
            clock: Arc::clone(&self.clock),
            first_members,
            running: Arc::clone(&running),
            failed: Arc::clone(&failed),
        }));
        self.process = Some(Process {
            runtime,
            running,
            failed,
            ran_until_ms: local_us / 1_000,
            was_paused: false,
            seen_index: None,
            transfer_term: None,
            append_streams: BTreeMap::new(),
        });
    }

    /// The node joins another cluster with a new disk.
    pub fn lose_disk(&mut self, cluster_id: &str) {
        cluster_id.clone_into(&mut self.cluster_id);
        self.disk = Disk::default();
        self.dir = new_dir();
        self.initial_state = None;
    }

    /// Kills the process. Returns how many of its unsynced writes were lost.
    pub fn crash(&mut self, rng: &mut StdRng) -> u64 {
        self.next_fsync_fails = false;
        self.paused_until = 0;
        self.process = None;
        self.disk.crash(rng)
    }

    /// Runs the process until `now_us`. Returns the reason if the process has stopped by itself.
    pub fn run_until(&mut self, now_us: u64) -> Option<String> {
        let process = self.process.as_mut()?;
        if self.paused_until > now_us {
            process.was_paused = true;
            return None;
        }
        let local_us = self.clock_drift.local_us(now_us);
        self.clock.0.store(local_us, Ordering::Relaxed);
        let elapsed = Duration::from_millis(local_us / 1_000 - process.ran_until_ms);
        process.ran_until_ms = local_us / 1_000;
        let was_paused = std::mem::take(&mut process.was_paused);
        log::set_context(now_us, self.member.node_id);
        process.runtime.block_on(async {
            if was_paused {
                // The clock went on during the pause.
                tokio::time::advance(elapsed).await;
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(elapsed).await;
            }
        });
        lock(&process.failed).take()
    }

    /// Handles a call of another node, or refuses it if no process is running.
    pub fn receive_call(&mut self, call: Call, duplicated: bool) {
        let from = self.id();
        let (Some(running), Some(process)) = (self.running().cloned(), &mut self.process) else {
            return; // This drops `call.caller`, so the caller sees a broken connection.
        };
        if matches!(call.method, Method::Append | Method::Heartbeat) {
            let open = || running.group.leader_evidence().open_stream(call.from);
            process.append_streams.entry(call.from).or_insert_with(open);
        }
        let replies = Arc::clone(&self.outputs.replies);
        let receiver = running.receiver;
        process.runtime.spawn(async move {
            if duplicated {
                // Only the second reply reaches the caller.
                receiver.handle(call.method, &call.body).await.ok();
            }
            let reply = receiver.handle(call.method, &call.body).await;
            lock(&replies).push(SentReply {
                from,
                to: call.from,
                caller: call.caller,
                reply,
            });
        });
    }

    /// The connection from the node with this Raft id has ended.
    pub fn close_append_stream(&mut self, sender: u64) {
        if let Some(process) = &mut self.process {
            process.append_streams.remove(&sender);
        }
    }

    /// Accepts a stream of a sidecar. The sidecar sends its frames into the returned channel.
    pub fn open_stream(
        &self,
        id: StreamId,
        sidecar: ConnectedSidecar,
    ) -> Option<mpsc::UnboundedSender<Result<v1::SidecarFrame, Status>>> {
        let (process, table) = (self.process.as_ref()?, self.running()?.table.clone());
        let (sender, incoming) = mpsc::unbounded();
        let sent = Arc::clone(&self.outputs.frames);
        process.runtime.spawn(async move {
            let mut frames = SidecarStream::new(table, sidecar, incoming).frames();
            while let Some(Ok(frame)) = frames.next().await {
                lock(&sent).push((id, Some(frame)));
            }
            lock(&sent).push((id, None));
        });
        Some(sender)
    }

    /// Runs an operator's request on this node, in the background.
    pub fn spawn_request<F>(&self, request: impl FnOnce(RaftGroup) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if let (Some(process), Some(running)) = (&self.process, self.running()) {
            process.runtime.spawn(request(running.group.clone()));
        }
    }

    /// The same for a change of the members or the leader.
    pub fn spawn_change<F>(
        &self,
        change: impl FnOnce(MembershipManager) -> F,
    ) -> Option<AbortHandle>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (process, running) = (self.process.as_ref()?, self.running()?);
        Some(
            process
                .runtime
                .spawn(change(running.manager.clone()))
                .abort_handle(),
        )
    }
}

fn new_dir() -> TempDir {
    let shm = PathBuf::from("/dev/shm");
    let dir = match shm.is_dir() {
        true => TempDir::new_in(shm),
        false => TempDir::new(),
    };
    dir.expect("a temporary directory can be made")
}

struct ProcessParts {
    member: Member,
    cluster_id: String,
    initial_state: Option<(InitialState, Membership)>,
    storage: Storage,
    retention: LogRetention,
    settings: SimulatedSettings,
    calls: Calls,
    clock: Arc<SimulatedClock>,
    first_members: Option<Vec<Member>>,
    running: Arc<OnceLock<Running>>,
    failed: Arc<Mutex<Option<String>>>,
}

/// Does the same as `core/lifecycle.rs`, without servers.
async fn run_process(parts: ProcessParts) {
    let failed = Arc::clone(&parts.failed);
    let mut disk_failure = parts.storage.watch_failure();
    let reason = tokio::select! {
        biased;
        _ = disk_failure.wait_for(Option::is_some) => String::from("the disk has failed"),
        reason = run(parts) => reason,
    };
    *lock(&failed) = Some(reason);
}

/// Returns the reason if the process stops by itself.
async fn run(parts: ProcessParts) -> String {
    let id = parts.member.raft_id();
    let mut identity = parts.storage.identity();
    if identity.raft_id.is_none() {
        identity.node_id = Some(parts.member.node_id);
        identity.cluster_id = Some(parts.cluster_id.clone());
        identity.raft_id = Some(id);
        let storage = &parts.storage;
        let bound = match parts.initial_state {
            Some((state, members)) => storage.install(identity, &state, members).await,
            None => storage.set_identity(identity).await,
        };
        if let Err(error) = bound {
            return error.to_string();
        }
    }
    let replica_id = ReplicaId {
        cluster_id: parts.cluster_id.into(),
        raft_id: id,
    };
    let network = Network {
        replica_id: replica_id.clone(),
        calls: parts.calls,
    };
    let built = RaftGroup::build(
        replica_id,
        RaftTimings::default(),
        parts.retention,
        &parts.storage,
        network.clone(),
        None,
        parts.clock.clone(),
    );
    let (group, watcher) = match built.await {
        Ok(built) => built,
        Err(error) => return format!("the Raft group cannot start: {error}"),
    };
    let applied_times =
        AppliedTimesLog::open(&parts.storage, group.cluster_id(), parts.clock.now()).await;
    let (table, tasks) = ReplicatedTable::start(
        group.clone(),
        parts.clock,
        true,
        Arc::default(),
        applied_times,
    );
    let (_, current_group) = watch::channel(Some(group.clone()));
    let settings = KnownSettings::load(parts.settings, parts.storage.clone());
    let settings = settings.expect("synced data can be read");
    let runner = PolicyRunner::new(
        group.clone(),
        parts.storage.clone(),
        settings,
        parts.member.node_id == PREFERRED_NODE,
    );
    let manager = runner.membership().clone();
    manager.policy().update(LeadershipPolicy::record_copy_check);
    group.run();
    parts.running.get_or_init(|| Running {
        group: group.clone(),
        table,
        manager: manager.clone(),
        receiver: Arc::new(Receiver {
            service: RaftService::new(
                current_group.clone(),
                parts.storage.clone(),
                Default::default(),
            ),
            group: current_group,
            storage: parts.storage.clone(),
        }),
    });
    let form_cluster = async {
        if let Some(members) = parts.first_members {
            let members = members.into_iter().map(|member| (member.raft_id(), member));
            let members: BTreeMap<_, _> = members.collect();
            if group.raft().is_initialized().await.is_ok_and(|it| !it) {
                // If this fails, the next start tries again.
                group.raft().initialize(members).await.ok();
            }
        }
        std::future::pending::<()>().await;
    };
    let failover = failover::replace_dead_leaders(&group, manager.policy(), &network);
    let policy = runner.run(&network);
    tokio::select! {
        biased;
        reason = group.stopped() => reason.to_string(),
        _ = async { tokio::join!(watcher, futures::future::select_all(tasks), form_cluster, failover, policy) } => String::from("a task of the Raft group ended"),
    }
}
