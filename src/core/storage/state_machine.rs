//! Step 8 of a claim: applies committed log entries to the lock table, and stores the objects that they change.

use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::vote::leader_id_std::CommittedLeaderId;
use openraft::{EntryPayload, OptionalSend};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use super::durable_writer::WriteBudget;
use super::error::StorageError;
use super::keys;
use super::open_disk::OpenDisk;
use super::snapshot::{CurrentSnapshot, SnapshotBuilder};
use super::snapshot_file::{Snapshot, SnapshotFile};
use super::snapshot_install;
use super::state_write::StateWrite;
use super::stored_messages::{put_message, read_message};
use super::stored_table::{load_table, put_object};
use crate::raft_codec;
use crate::raft_types::{
    BatchReply, LogEntry, LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig,
};
use sidelock_platform::storage_engine::{Keyspace, WriteBatch};
use sidelock_table::{Command, Effect, Table};
use sidelock_telemetry::names;
use sidelock_telemetry::spans::traces::SpanHandle;
use sidelock_wire::disk;

/// Receives every applied entry in log order. The state machine calls it while it holds the table's lock, so it must be
/// quick and must not call [`AppliedTable::read`].
pub trait ApplyListener: Send + Sync {
    /// Called before the first command of each entry.
    fn before_apply(&self);

    /// Called after each entry, also after those without commands. `table` is the state after the entry.
    /// `unix_ms` is when the leader proposed the entry, or 0.
    fn on_applied(&self, table: &Table, unix_ms: u64, effects: &[Effect]);

    /// Called when the whole table is new: in [`AppliedTable::set_listener`], and after a snapshot was installed. The
    /// listener then drops all its timers and gives every session its full TTL.
    fn on_reloaded(&self, table: &Table);
}

/// The lock table as this node has applied it, for readers. Clones share it.
#[derive(Clone)]
pub struct AppliedTable(Arc<Mutex<AppliedTableInner>>);

struct AppliedTableInner {
    table: Table,
    index: u64,
    listener: Option<Arc<dyn ApplyListener>>,
}

impl AppliedTable {
    /// Passes the table and the index of the last applied entry to `read`. Nothing is applied meanwhile, so `read` must be
    /// quick.
    pub fn read<R>(&self, read: impl FnOnce(&Table, u64) -> R) -> R {
        let shared = self.lock();
        read(&shared.table, shared.index)
    }

    /// Sets the listener, and calls its [`ApplyListener::on_reloaded`] with the current table.
    pub fn set_listener(&self, listener: Arc<dyn ApplyListener>) {
        let mut shared = self.lock();
        listener.on_reloaded(&shared.table);
        shared.listener = Some(listener);
    }

    fn lock(&self) -> MutexGuard<'_, AppliedTableInner> {
        self.0.lock()
    }
}

/// The state machine that openraft drives.
pub struct StateMachine {
    disk: Arc<OpenDisk>,
    table: AppliedTable,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    current_snapshot: CurrentSnapshot,
    /// May stay unfinished while the node is idle. The log has its changes.
    unfinished_write: Option<StateWrite>,
    /// The [`Table::unstored_percent`] at which the next write starts.
    due_percent: u64,
    budget: WriteBudget,
}

impl StateMachine {
    /// Loads the stored table. Raft then replays the entries after it.
    pub(super) fn open(disk: Arc<OpenDisk>) -> Result<(Self, AppliedTable), StorageError> {
        snapshot_install::finish_interrupted(&disk)?;
        let what = disk.describe("applied mark");
        let key = keys::applied();
        let applied = read_message::<disk::Applied>(disk.engine(), Keyspace::State, &key, &what)?;
        let applied = raft_codec::applied_from_proto(applied.unwrap_or_default());
        let (last_applied, membership) =
            applied.map_err(|error| StorageError::unknown_format(what, error))?;
        let table = load_table(disk.engine(), &disk.describe("state"))?;
        let index = last_applied.map_or(0, |id| id.index);
        let current_snapshot = CurrentSnapshot::open(&disk.dir, index)?;
        let table = AppliedTable(Arc::new(Mutex::new(AppliedTableInner {
            table,
            index,
            listener: None,
        })));
        let machine = Self {
            disk,
            table: table.clone(),
            last_applied,
            membership,
            current_snapshot,
            unfinished_write: None,
            due_percent: draw_due_percent(),
            budget: WriteBudget::new(),
        };
        Ok((machine, table))
    }

    /// Applies an entry if that needs neither a wait for a reader nor a write. Otherwise nothing changes.
    pub(crate) fn try_apply(&mut self, entry: &LogEntry) -> Option<BatchReply> {
        self.disk.writer.check_failure().ok()?;
        let table = self.table.clone();
        let mut shared = table.0.try_lock()?;
        let has_to_write =
            self.unfinished_write.is_some() || shared.table.unstored_percent() >= self.due_percent;
        (!has_to_write).then(|| self.apply_entry(&mut shared, entry).0)
    }

    /// Returns the replies to the entry, and whether the table should be written now.
    fn apply_entry(
        &mut self,
        shared: &mut AppliedTableInner,
        entry: &LogEntry,
    ) -> (BatchReply, bool) {
        self.last_applied = Some(entry.log_id);
        let (commands, unix_ms): (&[Command], u64) = match &entry.payload {
            EntryPayload::Blank => (&[], 0),
            EntryPayload::Normal(batch) => (batch.commands(), batch.unix_ms()),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                (&[], 0)
            }
        };
        let index = entry.log_id.index;
        let _span = apply_span(entry);
        if let Some(listener) = &shared.listener {
            listener.before_apply();
        }
        let mut replies = Vec::with_capacity(commands.len());
        let mut effects = Vec::with_capacity(commands.len());
        for command in commands {
            let (reply, command_effects) = shared.table.apply_at(index, unix_ms, command);
            replies.push(reply);
            effects.extend(command_effects);
        }
        shared.index = index;
        if let Some(listener) = &shared.listener {
            listener.on_applied(&shared.table, unix_ms, &effects);
        }
        let is_worth_storing = shared.table.unstored_percent() >= self.due_percent;
        (BatchReply(replies), is_worth_storing)
    }

    /// Starts a batch with all objects that changed since the last call, and the index of the last applied entry.
    async fn start_write(&mut self) -> io::Result<()> {
        self.finish_write().await?;
        let mut batch = WriteBatch::default();
        self.put_applied(&mut batch);
        self.unfinished_write = Some(StateWrite::start(&mut self.table.lock().table, batch));
        self.due_percent = draw_due_percent();
        Ok(())
    }

    async fn continue_write(&mut self) -> io::Result<()> {
        match self.unfinished_write.as_mut().map(StateWrite::encode_part) {
            Some(true) => self.finish_write().await,
            Some(false) | None => Ok(()),
        }
    }

    async fn finish_write(&mut self) -> io::Result<()> {
        // No fsync: the batch comes after its entries in the same write-ahead log. So a crash leaves the state after some
        // entry, and Raft replays the later ones.
        match self.unfinished_write.take() {
            Some(write) => self.write(write.finish()).await,
            None => Ok(()),
        }
    }

    /// Hands a batch to the disk thread. Waits while too much state is unwritten.
    async fn write(&self, batch: WriteBatch) -> io::Result<()> {
        let reserved = self.budget.reserve(&batch).await;
        self.disk
            .writer
            .write_then(batch, move || drop(reserved), None)
    }

    async fn start_snapshot(&mut self, retries: bool) -> SnapshotBuilder {
        // The snapshot is read from the disk, so all changes must be there.
        let stored = self.start_write().await.and(self.finish_write().await);
        SnapshotBuilder::start(&self.disk, &self.current_snapshot, stored, retries)
    }

    fn put_applied(&self, batch: &mut WriteBatch) {
        let applied = raft_codec::applied_to_proto(self.last_applied, &self.membership);
        put_message(batch, Keyspace::State, keys::applied(), &applied);
    }

    /// Checks the snapshot, writes it in the place of the stored state, and returns its table.
    async fn store_snapshot(&self, meta: &SnapshotMeta, file: &SnapshotFile) -> io::Result<Table> {
        let (sender, mut parts) = mpsc::channel(1);
        let (disk, snapshot, announced) = (Arc::clone(&self.disk), file.clone(), meta.clone());
        let read = self.disk.run_blocking(move || {
            let (found, table) = snapshot_install::load_snapshot(&snapshot)?;
            if found != announced {
                let text = format!("the snapshot covers {found}, but {announced} was announced");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            if snapshot_install::is_large(&snapshot) {
                snapshot_install::keep_for_restart(&disk, &snapshot)?;
            }
            let send = |part| sender.blocking_send(part).map_err(io::Error::other);
            Ok((table, snapshot_install::split_into_writes(&snapshot, send)?))
        });
        let write_parts = async {
            while let Some(part) = parts.recv().await {
                self.write(part).await?;
            }
            Ok(())
        };
        let ((table, last), ()) = futures::future::try_join(read, write_parts).await?;
        self.write(last).await?;
        // Raft purges the log up to the snapshot next, so the state must be durable by then.
        self.disk.writer.wait_until_durable().await?;
        if snapshot_install::is_large(file) {
            let disk = Arc::clone(&self.disk);
            let remove = move || snapshot_install::remove_kept(&disk);
            self.disk.run_blocking(remove).await?;
        }
        Ok(table)
    }

    fn replace_table(&mut self, meta: &SnapshotMeta, table: Table) {
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        let mut shared = self.table.lock();
        shared.table = table;
        shared.index = self.last_applied.map_or(0, |id| id.index);
        if let Some(listener) = &shared.listener {
            listener.on_reloaded(&shared.table);
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            self.disk.writer.check_failure()?;
            let (reply, is_worth_storing) =
                self.apply_entry(&mut self.table.clone().lock(), &entry);
            if let Some(responder) = responder {
                responder.send(reply);
            }
            if is_worth_storing {
                self.start_write().await?;
            }
            self.continue_write().await?;
        }
        Ok(())
    }

    /// openraft forces a snapshot only during its start, which retries would hold up for ever.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        Some(self.start_snapshot(!force).await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.start_snapshot(false).await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        // Later, that write would put old objects into the new state.
        self.finish_write().await?;
        let table = self.store_snapshot(meta, &snapshot).await?;
        self.replace_table(meta, table);
        self.current_snapshot
            .publish(&self.disk, meta.clone(), snapshot)
            .await?;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.current_snapshot.get())
    }
}

/// Random, so that the nodes of a quorum do not all write after the same entry.
fn draw_due_percent() -> u64 {
    rand::random_range(100..120)
}

/// The first state of a new cluster that was restored from a backup.
#[derive(Debug, Clone)]
pub struct InitialState {
    pub table: Table,
    /// The log index that the state corresponds to.
    pub index: u64,
}

/// Adds writes of the state to the batch. They look as if the log up to the state had been purged.
pub(super) fn put_initial_state(
    batch: &mut WriteBatch,
    state: &InitialState,
    membership: Membership,
) {
    for (key, object) in state.table.objects() {
        put_object(batch, &key, &object);
    }
    let last = LogId {
        leader_id: CommittedLeaderId::new(0),
        index: state.index,
    };
    let membership = StoredMembership::new(Some(last), membership);
    let applied = raft_codec::applied_to_proto(Some(last), &membership);
    put_message(batch, Keyspace::State, keys::applied(), &applied);
    let purged = raft_codec::log_id_to_proto(&last);
    put_message(batch, Keyspace::Meta, keys::purged(), &purged);
}

/// A trace span for applying the entry, on the node that proposed it.
fn apply_span(entry: &LogEntry) -> SpanHandle {
    let EntryPayload::Normal(batch) = &entry.payload else {
        return SpanHandle::default();
    };
    let Some(proposal) = batch.local() else {
        return SpanHandle::default();
    };
    let span = proposal.span.child("lock.apply", None);
    span.set_integer(names::LOCK_ENTRY_INDEX, entry.log_id.index);
    span
}
