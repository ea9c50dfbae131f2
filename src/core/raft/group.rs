//! The Raft group of this node: proposes log entries, confirms that this node leads, and stops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, LinearizableReadError, RaftError};
use openraft::network::{RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, ClientWriteResponse};
use openraft::{LinearizerOption, RaftMetrics, SnapshotPolicy};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::apply_runtime::OffloadedStateMachine;
use super::ballot::Ballot;
use super::commit_times::CommitTimes;
use super::history::{self, ROLLBACK_ADVICE};
use super::leader_evidence::LeaderEvidence;
use super::leadership::{Leadership, ServingState, publish_leadership};
use super::network::ReplicaId;
use super::read_confirmation::{Deposed, HeartbeatNetwork, ReadConfirmer};
use super::timed_network::TimedNetwork;
use super::traffic::RaftTraffic;
use crate::raft_types::{
    CommandBatch, LocalProposal, LogId, Member, Membership, StoredMembership, TypeConfig, Vote,
    node_id_of,
};
use crate::storage::data_dir::Storage;
use crate::storage::error::StorageError;
use crate::storage::log_sizes::LogSizes;
use crate::storage::snapshot_file::SnapshotFile;
use crate::storage::state_machine::AppliedTable;
use crate::timings::{RaftTimings, STORE_TIMEOUT};
use sidelock_platform::clock::{Instant, SharedClock};
use sidelock_table::command::Command;
use sidelock_table::duration::millis;
use sidelock_table::reply::Reply;
use sidelock_wire::v1;

/// If an entry is not applied within this time, the outcome of the proposal counts as unknown.
pub const PROPOSE_TIMEOUT: Duration = STORE_TIMEOUT;
/// How often a leader whose lease has expired tries a proposal again.
const LEASE_RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Entries in one append. The log reader limits their bytes, too.
const APPEND_ENTRIES_MAX: u64 = 512;
/// Large steps keep the number of RocksDB's range tombstones small.
const PURGE_ENTRIES_MAX: u64 = 10_000;
/// Time to install a snapshot, besides the time to send it. After it, Raft starts again.
const SNAPSHOT_TIMEOUT_MS: u64 = 120_000;

/// How much of the log is kept, in entries and in bytes; the limit that is reached first counts. Each entry is a whole batch of
/// commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRetention {
    /// Entries between two snapshots. A greater number costs disk space. It does not make a restart slower, because the
    /// state is stored besides the snapshots.
    pub entries_per_snapshot: u64,
    /// Entries that remain before a snapshot. A node that was away for a short time needs only these, and no snapshot.
    pub entries_retained: u64,
    /// Or the size of the last snapshot, if that is greater.
    pub bytes_per_snapshot: u64,
    pub bytes_retained: u64,
}

impl Default for LogRetention {
    fn default() -> Self {
        Self {
            entries_per_snapshot: 100_000,
            entries_retained: 20_000,
            bytes_per_snapshot: 256 << 20,
            bytes_retained: 64 << 20,
        }
    }
}

impl LogRetention {
    /// Up to 9 % less log between two snapshots, so that the nodes of a quorum do not all take theirs after the same entry.
    pub(crate) fn staggered(mut self, node_id: u16) -> Self {
        for limit in [&mut self.entries_per_snapshot, &mut self.bytes_per_snapshot] {
            *limit -= *limit / 100 * u64::from(node_id % 10);
        }
        self
    }
}

/// The members by Raft id.
#[derive(Debug, Clone, Default)]
pub struct Memberships {
    /// After the last change in the log.
    pub effective: BTreeMap<u64, Member>,
    /// After the last change that is known to be committed.
    pub committed: BTreeMap<u64, Member>,
}

/// Why a proposal has no replies.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was proposed: this node does not lead, or it has lost its quorum.
    #[error("this node is not the leader")]
    NotLeader,
    /// The entry may have been applied, or may still be. It is safe to propose the same commands again.
    #[error("the outcome of the proposal is unknown")]
    UnknownOutcome,
    #[error("the Raft group has stopped: {0}")]
    Stopped(Arc<str>),
}

/// Why this node cannot serve a linearizable read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this node is not the leader")]
    NotLeader,
    /// There was no confirmation within [`RaftTimings::read_timeout`].
    #[error("no quorum has confirmed that this node is the leader")]
    NoQuorum,
    #[error("the Raft group has stopped: {0}")]
    Stopped(Arc<str>),
}

/// Why a group does not start.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error("the Raft timings contradict each other: {0}")]
    Timings(#[from] openraft::ConfigError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("Raft cannot start: {0}")]
    Raft(Box<RaftError<TypeConfig, openraft::ConfigError>>),
}

/// The Raft group of this node; `None` while the node belongs to no cluster. Then it neither votes nor stores entries.
pub type CurrentGroup = watch::Receiver<Option<RaftGroup>>;

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// A running Raft group. Clones share it.
#[derive(Clone)]
pub struct RaftGroup(Arc<RaftGroupInner>);

struct RaftGroupInner {
    replica_id: ReplicaId,
    raft: openraft::Raft<TypeConfig, OffloadedStateMachine>,
    applied_table: AppliedTable,
    is_migrated: bool,
    leadership: watch::Receiver<Leadership>,
    leader_evidence: LeaderEvidence,
    read_confirmer: Mutex<ReadConfirmer>,
    serving_state: watch::Sender<ServingState>,
    ballot: Ballot,
    traffic: Arc<RaftTraffic>,
    timings: RaftTimings,
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    has_diverged: AtomicBool,
    /// This node's entry that another member has most recently contradicted.
    contradicted_entry: parking_lot::Mutex<Option<LogId>>,
    /// When this node last refused a sidecar that had seen a commit which it lacks.
    lost_changes_at: parking_lot::Mutex<Option<Instant>>,
    log_sizes: LogSizes,
    commit_times: CommitTimes,
    health_reply: parking_lot::Mutex<v1::HealthReply>,
    handovers: AtomicU64,
    clock: SharedClock,
}

impl RaftGroup {
    /// Builds the group; [`RaftGroup::run`] starts it. The caller spawns the returned future, which keeps
    /// [`RaftGroup::leadership`] up to date until the group stops. Entries are applied on `apply_runtime`, if there is one.
    ///
    /// # Errors
    /// If the timings contradict each other, or if the stored log cannot be read.
    pub async fn build<N>(
        replica_id: ReplicaId,
        timings: RaftTimings,
        retention: LogRetention,
        storage: &Storage,
        network: N,
        apply_runtime: Option<Handle>,
        clock: SharedClock,
    ) -> Result<(Self, BoxFuture<'static, ()>), GroupError>
    where
        N: RaftNetworkFactory<TypeConfig> + HeartbeatNetwork + Clone,
        N::Network: RaftNetworkV2<TypeConfig, SnapshotData = SnapshotFile>,
    {
        let (log_store, (state_machine, applied_table)) = storage.load().await?;
        let config = Arc::new(raft_config(timings, retention).validate()?);
        let ballot = Ballot::new(log_store.vote_sync(replica_id.raft_id));
        let (traffic, log_sizes) = (Arc::<RaftTraffic>::default(), log_store.sizes());
        let timed_network = TimedNetwork {
            traffic: Arc::clone(&traffic),
            inner: network.clone(),
            ballot: ballot.clone(),
            call_timeout: timings.heartbeat_timeout(),
        };
        let raft = openraft::Raft::build(
            replica_id.raft_id,
            config,
            timed_network,
            log_store,
            OffloadedStateMachine::new(state_machine, apply_runtime, Arc::clone(&traffic)),
        )
        .await
        .map_err(|error| GroupError::Raft(Box::new(error)))?;
        let (sender, leadership) = watch::channel(Leadership::default());
        let (serving_state, state) = watch::channel(ServingState::default());
        let publisher = publish_leadership(raft.clone(), sender, state, timings);
        let group = Self(Arc::new(RaftGroupInner {
            replica_id,
            metrics: raft.metrics(),
            raft,
            applied_table,
            is_migrated: storage.is_migrated(),
            leadership,
            leader_evidence: LeaderEvidence::default(),
            read_confirmer: Mutex::new(ReadConfirmer::new(network)),
            serving_state,
            ballot,
            traffic,
            timings,
            has_diverged: AtomicBool::new(false),
            contradicted_entry: parking_lot::Mutex::default(),
            lost_changes_at: parking_lot::Mutex::default(),
            log_sizes,
            commit_times: CommitTimes::default(),
            health_reply: parking_lot::Mutex::default(),
            clock,
            handovers: AtomicU64::new(0),
        }));
        Ok((group, Box::pin(publisher)))
    }

    /// Starts to take part: from now on the node may vote, store entries and lead. Raft runs on the current runtime.
    pub fn run(&self) {
        self.0.raft.run();
    }

    pub fn set_serving_state(&self, new: ServingState) {
        let state = &self.0.serving_state;
        state.send_if_modified(|it| std::mem::replace(it, new) != new);
    }

    pub fn timings(&self) -> RaftTimings {
        self.0.timings
    }

    pub fn ballot(&self) -> &Ballot {
        &self.0.ballot
    }

    pub fn traffic(&self) -> &RaftTraffic {
        &self.0.traffic
    }

    pub fn log_sizes(&self) -> &LogSizes {
        &self.0.log_sizes
    }

    /// How long the oldest proposal has been waiting for its commit; zero if none waits.
    pub fn commit_wait(&self) -> Duration {
        self.0.commit_times.longest_wait()
    }

    /// What this node reports to the members that poll it.
    pub fn health_reply(&self) -> v1::HealthReply {
        self.0.health_reply.lock().clone()
    }

    pub fn set_health_reply(&self, reply: v1::HealthReply) {
        *self.0.health_reply.lock() = reply;
    }

    /// The last entry of this node's log that it knows to be committed.
    pub fn last_commit(&self) -> Option<LogId> {
        self.0.metrics.borrow_watched().local_committed
    }

    /// The committed entry that other members compare with their logs.
    pub fn commit_to_compare(&self) -> Option<LogId> {
        let contradicted = *self.0.contradicted_entry.lock();
        contradicted.or_else(|| self.last_commit())
    }

    /// Whether this node has committed an entry.
    pub fn has_committed(&self, entry: LogId) -> bool {
        history::committed_log(&self.0.metrics.borrow_watched()).includes(entry)
    }

    /// Compares an entry that another member has committed with this node's log.
    pub fn compare_commit(&self, member: u64, entry: LogId) {
        let metrics = self.0.metrics.borrow_watched();
        if history::contradicts_commit(&metrics, entry) {
            self.record_divergence(member, entry, &metrics);
        }
    }

    /// Compares the entries that a leader names with this node's log.
    pub(super) fn compare_append(&self, append: &AppendEntriesRequest<TypeConfig>) {
        let metrics = self.0.metrics.borrow_watched();
        if let Some(entry) = history::find_contradiction(&metrics, append) {
            let leader = append.vote.leader_id.voted_for;
            self.record_divergence(leader, entry, &metrics);
        }
    }

    fn record_divergence(&self, member: u64, theirs: LogId, metrics: &RaftMetrics<TypeConfig>) {
        let own = history::committed_log(metrics).counterpart_of(theirs);
        *self.0.contradicted_entry.lock() = own;
        if !self.0.has_diverged.swap(true, Ordering::Relaxed) {
            tracing::error!(
                node = node_id_of(member),
                its_entry = %theirs,
                own_entry = own.map(tracing::field::display),
                reason = ROLLBACK_ADVICE,
                "node neither leads nor serves"
            );
        }
    }

    /// Whether this node and another one have committed different entries. It then takes no part until it restarts.
    pub fn has_diverged(&self) -> bool {
        self.0.has_diverged.load(Ordering::Relaxed)
    }

    /// A sidecar has seen the commit `seen`, which this leader lacks. Sidecars try again each second, so only the first is logged.
    pub(crate) fn record_lost_change(&self, seen: LogId, identity: Option<&str>) {
        let before = self.0.lost_changes_at.lock().replace(self.0.clock.now());
        if before.is_none() {
            tracing::error!(identity, its_entry = %seen, reason = ROLLBACK_ADVICE, "sidecar refused: it has seen changes that this leader lacks");
        }
    }

    /// The time since the last [`Self::record_lost_change`].
    pub fn lost_changes_ago(&self) -> Option<Duration> {
        let at = *self.0.lost_changes_at.lock();
        at.map(|at| self.0.clock.now().since(at))
    }

    pub(crate) fn count_handover(&self) {
        self.0.handovers.fetch_add(1, Ordering::Relaxed);
    }

    /// How often this node has given the leadership away because it was slow.
    pub fn handover_count(&self) -> u64 {
        self.0.handovers.load(Ordering::Relaxed)
    }

    /// Whether this node has won an election, but may not serve.
    pub fn leads_without_permit(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let permit = self.0.serving_state.borrow().permit;
        metrics.state.is_leader() && !permit.covers(metrics.current_term)
    }

    /// Proposes commands as one entry. Returns their replies, in order, once this node has applied the entry. If the future
    /// is dropped, the outcome is unknown.
    ///
    /// # Errors
    /// See [`ProposeError`]. Only `NotLeader` means that nothing has happened.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        self.propose_with(commands, &Arc::default()).await
    }

    /// Like [`RaftGroup::propose`], with a span and a report of the sync.
    ///
    /// # Errors
    /// See [`RaftGroup::propose`].
    pub async fn propose_with(
        &self,
        mut commands: Vec<Command>,
        local: &Arc<LocalProposal>,
    ) -> Result<Vec<Reply>, ProposeError> {
        if let Err(fatal) = &self.0.raft.metrics().borrow_watched().running_state {
            return Err(ProposeError::Stopped(fatal_reason(fatal)));
        }
        if self.leads_without_permit() {
            return Err(ProposeError::NotLeader);
        }
        let table = self.applied_table();
        let version = table.read(|table, _| table.counters().table_version);
        for command in &mut commands {
            command.remove_newer_fields(version);
        }
        let count = commands.len();
        let _commit_span = local.span.child("raft.commit", None);
        let batch = CommandBatch::proposed_at(self.0.clock.unix_ms(), commands).with_local(local);
        let _waiting = self.0.commit_times.start();
        let response = match timeout(PROPOSE_TIMEOUT, self.write(batch)).await {
            Err(_elapsed) => return Err(ProposeError::UnknownOutcome),
            Ok(Ok(response)) => response,
            Ok(Err(RaftError::Fatal(fatal))) => {
                // The entry may have reached the log before the group stopped.
                if !matches!(fatal, Fatal::Stopped) {
                    tracing::error!(%fatal, "Raft group failed during a proposal");
                }
                return Err(ProposeError::UnknownOutcome);
            }
            Ok(Err(RaftError::APIError(error))) => return Err(propose_error(error)),
        };
        let replies = response.data.0;
        assert_eq!(
            replies.len(),
            count,
            "the state machine replies to each command of an entry"
        );
        Ok(replies)
    }

    /// openraft takes no entry while the leader's lease has expired. A leader that still serves waits for the next reply to a
    /// heartbeat.
    #[expect(clippy::result_large_err, reason = "openraft's own result")]
    async fn write(
        &self,
        batch: CommandBatch,
    ) -> Result<ClientWriteResponse<TypeConfig>, WriteError> {
        loop {
            let result = self.0.raft.client_write(batch.clone()).await;
            let forward = result.as_ref().err().and_then(RaftError::forward_to_leader);
            let is_in_doubt = forward.is_some_and(|it| it.reason == ForwardReason::LeaseExpired);
            if !is_in_doubt || !self.0.leadership.borrow().serving {
                return result;
            }
            sleep(LEASE_RETRY_PAUSE).await;
        }
    }

    /// After `Ok`, [`RaftGroup::applied_table`] contains everything that any node acknowledged before this call. Returns the
    /// index of the last log entry that this needs. Takes at most [`RaftTimings::read_timeout`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        let read = timeout(
            self.0.timings.read_timeout(),
            self.confirmed_read_position(),
        )
        .await;
        read.unwrap_or(Err(ReadError::NoQuorum)).map(|id| id.index)
    }

    async fn confirmed_read_position(&self) -> Result<LogId, ReadError> {
        // Within the lease, openraft names the position at once. Our own heartbeats then confirm it.
        let position = self.read_position().await?;
        let mut confirmer = self.0.read_confirmer.lock().await;
        loop {
            let members_changed = self.next_membership_change();
            let (vote, membership) = self.vote_and_membership().await?;
            if vote.leader_id.term != position.leader_id.term {
                return Err(ReadError::NotLeader);
            }
            tokio::select! {
                biased;
                confirmed = confirmer.confirm(vote, &membership) => {
                    return confirmed.map(|()| position).map_err(|Deposed| ReadError::NotLeader);
                }
                // The former voters may lack a quorum, and all later reads wait for this one.
                () = members_changed => {}
            }
        }
    }

    /// Ends when the membership differs from the one at this call, or when the group has stopped.
    fn next_membership_change(&self) -> impl Future<Output = ()> {
        let mut server = self.0.raft.server_metrics();
        let known = *server.borrow_watched().membership_config.log_id();
        async move {
            while *server.borrow_watched().membership_config.log_id() == known
                && server.changed().await.is_ok()
            {}
        }
    }

    /// Returns the last committed entry of this leader, or else the first of its term, once the entry is applied.
    async fn read_position(&self) -> Result<LogId, ReadError> {
        let within_lease = LinearizerOption::new(None, true);
        let option = within_lease.with_wait_timeout(self.0.timings.read_timeout());
        let linearizer = self.0.raft.get_read_linearizer(option).await;
        let ready = linearizer
            .map_err(read_error)?
            .await_ready(&self.0.raft)
            .await;
        let state = ready.map_err(|fatal| ReadError::Stopped(fatal_reason(&fatal)))?;
        Ok(*state.read_log_id().log_id())
    }

    /// The vote of this node, and the membership after the last change in its log.
    ///
    /// # Errors
    /// If the group has stopped.
    pub async fn vote_and_membership(&self) -> Result<(Vote, Membership), ReadError> {
        let state = self.0.raft.with_raft_state(|state| {
            let membership = state.membership_state.effective().membership();
            (*state.vote_ref(), membership.clone())
        });
        let state = state.await;
        state.map_err(|fatal| ReadError::Stopped(fatal_reason(&fatal)))
    }

    /// Waits until this node has applied the log up to an index.
    ///
    /// # Errors
    /// If the group has stopped.
    pub async fn wait_until_applied(&self, index: u64) -> Result<(), ReadError> {
        let progress = self.0.raft.wait(None);
        let applied = progress.applied_index_at_least(Some(index), "read index");
        let applied = applied.await.map(drop);
        applied.map_err(|error| ReadError::Stopped(error.to_string().into()))
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    pub fn leader_evidence(&self) -> &LeaderEvidence {
        &self.0.leader_evidence
    }

    /// The lock table as this node has applied it.
    pub fn applied_table(&self) -> &AppliedTable {
        &self.0.applied_table
    }

    /// The members according to the log of this node; empty after the group has stopped.
    pub async fn memberships(&self) -> Memberships {
        let nodes = |stored: &StoredMembership| {
            let nodes = stored.membership().nodes();
            nodes.map(|(id, member)| (*id, member.clone())).collect()
        };
        // Not from the metrics, which are empty right after a restart.
        let members = self.0.raft.with_raft_state(move |state| Memberships {
            effective: nodes(state.membership_state.effective()),
            committed: nodes(state.membership_state.committed()),
        });
        members.await.unwrap_or_default()
    }

    pub fn cluster_id(&self) -> &str {
        &self.0.replica_id.cluster_id
    }

    /// See [`Storage::is_migrated`].
    pub fn is_migrated(&self) -> bool {
        self.0.is_migrated
    }

    pub fn raft_id(&self) -> u64 {
        self.0.replica_id.raft_id
    }

    /// Stops taking part. Waiting proposals end with an unknown outcome.
    pub async fn stop(&self) {
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::warn!(%error, "Raft group did not stop cleanly");
        }
    }

    /// Resolves with the reason when the group stops by itself, for example after a storage failure.
    pub async fn stopped(&self) -> Arc<str> {
        let metrics = self.0.raft.metrics();
        // The vote changes rarely, and its channel closes when openraft stops. All kinds of metrics change with every entry.
        let mut vote = self.0.raft.watch_vote_progress();
        while vote.changed().await.is_ok() {}
        match &metrics.borrow_watched().running_state {
            Err(fatal) => fatal_reason(fatal),
            Ok(()) => "the Raft group ended".into(),
        }
    }

    /// Whether the group has stopped because it could not read or write its storage.
    pub fn has_storage_failure(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let running = &metrics.borrow_watched().running_state;
        matches!(running, Err(Fatal::StorageError(_)))
    }

    /// openraft itself, for the network, for membership changes and for simulations.
    pub fn raft(&self) -> &openraft::Raft<TypeConfig, OffloadedStateMachine> {
        &self.0.raft
    }
}

fn raft_config(timings: RaftTimings, retention: LogRetention) -> openraft::Config {
    openraft::Config {
        cluster_name: "sidelock".into(),
        heartbeat_interval: millis(timings.heartbeat_interval),
        heartbeat_min_interval: Some(millis(timings.heartbeat_interval)),
        election_timeout_min: millis(timings.election_timeout_min),
        election_timeout_max: millis(timings.election_timeout_max),
        // A node that was disconnected must not raise the term of a healthy cluster when it returns.
        enable_pre_vote: Some(true),
        // A restarted leader must win an election: its table may lack entries that it once committed.
        enable_leader_restore: Some(false),
        // A follower that runs from an older image of its disk gets the missing entries again. Until then, it could help
        // to elect a leader that lacks them. An empty disk has another Raft id.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(retention.entries_per_snapshot),
        max_in_snapshot_log_to_keep: retention.entries_retained,
        purge_batch_size: retention.entries_retained.clamp(1, PURGE_ENTRIES_MAX),
        max_payload_entries: APPEND_ENTRIES_MAX,
        install_snapshot_timeout: SNAPSHOT_TIMEOUT_MS,
        backoff: Some("50ms 100ms 200ms ...1s".into()),
        ..openraft::Config::default()
    }
}

fn propose_error(error: ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(_) => ProposeError::NotLeader,
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::UnknownOutcome,
        // Neither can answer a normal entry, and nothing was appended.
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            ProposeError::NotLeader
        }
    }
}

fn read_error(error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> ReadError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => ReadError::NotLeader,
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => ReadError::NoQuorum,
        RaftError::Fatal(fatal) => ReadError::Stopped(fatal_reason(&fatal)),
    }
}

fn fatal_reason(fatal: &Fatal<TypeConfig>) -> Arc<str> {
    fatal.to_string().into()
}
