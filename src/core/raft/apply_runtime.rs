//! Runs the state machine on a runtime of its own. openraft would run it beside the heartbeats, which would then wait for
//! each long command and for each reader of the table. Only a short entry that finds the table free stays on Raft's thread,
//! because the change of threads would take longer than its commands.

use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::traffic::RaftTraffic;
use crate::raft_types::{LogEntry, LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::storage::snapshot::SnapshotBuilder;
use crate::storage::snapshot_file::{Snapshot, SnapshotFile};
use crate::storage::state_machine::StateMachine;
use sidelock_table::command::Command;

/// Entries that go to the other thread at once.
const ENTRIES_PER_CALL: usize = 64;
/// The limits of a short entry. It usually takes some 50 µs. If each command uses its whole
/// [budget](sidelock_table::collections::work_budget::COMMAND_STEPS_MAX), it still takes less than a heartbeat interval.
const SHORT_COMMANDS_MAX: usize = 4;
const SHORT_BYTES_MAX: usize = 1_024;

pub struct OffloadedStateMachine {
    /// Nobody waits for this lock, because openraft makes one call at a time.
    machine: Arc<Mutex<StateMachine>>,
    /// `None` in simulations, which have one thread.
    runtime: Option<Handle>,
    traffic: Arc<RaftTraffic>,
}

impl OffloadedStateMachine {
    pub(super) fn new(
        machine: StateMachine,
        runtime: Option<Handle>,
        traffic: Arc<RaftTraffic>,
    ) -> Self {
        let machine = Arc::new(Mutex::new(machine));
        Self {
            machine,
            runtime,
            traffic,
        }
    }

    /// A panic continues in the caller, where openraft notices it.
    async fn call<F>(&self, call: impl FnOnce(OwnedMutexGuard<StateMachine>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let call = call(Arc::clone(&self.machine).lock_owned().await);
        let Some(runtime) = &self.runtime else {
            return call.await;
        };
        match runtime.spawn(call).await {
            Ok(output) => output,
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(_cancelled) => std::future::pending().await, // the node is being dropped
        }
    }
}

impl RaftStateMachine<TypeConfig> for OffloadedStateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.call(|mut machine| async move { machine.applied_state().await })
            .await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut parts = entries.ready_chunks(ENTRIES_PER_CALL);
        while let Some(mut part) = parts.next().await {
            if let [Ok((entry, responder))] = &mut part[..]
                && is_short(entry)
                && let Some(reply) = self.machine.lock().await.try_apply(entry)
            {
                if let Some(responder) = responder.take() {
                    responder.send(reply);
                }
                continue;
            }
            self.call(|mut machine| async move { machine.apply(stream::iter(part)).await })
                .await?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if !force && self.traffic.defers_snapshots() {
            return None;
        }
        self.call(|mut machine| async move { machine.try_create_snapshot_builder(force).await })
            .await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.call(|mut machine| async move { machine.get_snapshot_builder().await })
            .await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> io::Result<()> {
        let meta = meta.clone();
        self.call(|mut machine| async move { machine.install_snapshot(&meta, file).await })
            .await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.call(|mut machine| async move { machine.get_current_snapshot().await })
            .await
    }
}

fn is_short(entry: &LogEntry) -> bool {
    let EntryPayload::Normal(batch) = &entry.payload else {
        return false;
    };
    batch.commands().len() <= SHORT_COMMANDS_MAX
        && batch.encoded().len() <= SHORT_BYTES_MAX
        && batch.commands().iter().all(Command::is_routine)
}
