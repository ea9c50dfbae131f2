//! Hands writes to the disk thread, in order and without waiting for the disk. After a failed write or fsync, the disk
//! counts as failed until the process restarts.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

use super::disk_delay::{DelayMeter, DiskDelay};
use sidelock_platform::clock::SharedClock;
use sidelock_platform::storage_engine::{
    Engine, SnapshotJob, SyncCallback, Syncer, WriteBatch, WriteOp,
};

/// About a second of the log under full load. The entries also stay in the cache, decoded, until they are written.
const BUDGET_BYTES: u32 = 8 << 20;
/// The memory of a queued change besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 128;

/// Bounds the bytes that one source has queued for the disk. The log and the state each have their own, so that a large
/// write of state does not hold up Raft. Votes and other marks are too small and too rare to need one.
pub(crate) struct WriteBudget(Arc<Semaphore>);

impl WriteBudget {
    pub fn new() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES as usize)))
    }

    /// Waits until the batch fits. A batch that is larger than the budget takes all of it.
    pub async fn reserve(&self, batch: &WriteBatch) -> OwnedSemaphorePermit {
        let sizes = batch.0.iter().map(|change| match change {
            WriteOp::Put { key, value, .. } => key.len() + value.len(),
            WriteOp::Delete { key, .. } => key.len(),
            WriteOp::DeleteRange { from, to, .. } => from.len() + to.len(),
        });
        let bytes: usize = sizes.map(|bytes| bytes + CHANGE_OVERHEAD_BYTES).sum();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(BUDGET_BYTES);
        let reserved = Arc::clone(&self.0).acquire_many_owned(bytes).await;
        reserved.expect("the semaphore is never closed")
    }
}

/// The result of work on another thread.
pub(crate) struct PendingResult<T>(oneshot::Receiver<io::Result<T>>);

impl<T: Send + 'static> PendingResult<T> {
    /// Also returns the function that delivers the result.
    pub fn new() -> (impl FnOnce(io::Result<T>) + Send + 'static, Self) {
        let (sender, receiver) = oneshot::channel();
        // The caller may have stopped waiting.
        (move |result| drop(sender.send(result)), Self(receiver))
    }

    pub async fn wait(self) -> io::Result<T> {
        self.0.await.map_err(io::Error::other)?
    }
}

/// Writes reach the engine in the order of the calls, from whichever thread. So a crash keeps the first writes up to some
/// point, and a write needs no fsync to come before a later one.
pub(crate) struct DurableWriter {
    // Dropped first: it finishes the queued writes.
    syncer: Arc<dyn Syncer>,
    engine: Arc<dyn Engine>,
    status: Arc<DiskStatus>,
}

struct DiskStatus {
    failure: FirstFailure,
    clock: SharedClock,
    meter: Mutex<DelayMeter>,
}

impl DiskStatus {
    fn meter(&self) -> MutexGuard<'_, DelayMeter> {
        self.meter.lock()
    }
}

impl DurableWriter {
    /// `syncer` runs the writes of `engine` and makes them durable.
    pub fn new(engine: Arc<dyn Engine>, syncer: Arc<dyn Syncer>, clock: SharedClock) -> Self {
        Self {
            syncer,
            engine,
            status: Arc::new(DiskStatus {
                failure: FirstFailure(watch::Sender::new(None)),
                clock,
                meter: Mutex::default(),
            }),
        }
    }

    pub fn delay(&self) -> DiskDelay {
        self.status.meter().delay(self.status.clock.now())
    }

    /// See [`DelayMeter::hung_for`].
    pub fn hung_for(&self) -> Option<Duration> {
        self.status.meter().hung_for(self.status.clock.now())
    }

    pub fn engine(&self) -> &dyn Engine {
        &*self.engine
    }

    /// Becomes `Some(reason)` after the first failure.
    pub fn watch_failure(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.status.failure.0.subscribe()
    }

    /// Records a failure that was found while reading.
    pub fn record_failure(&self, reason: &str) {
        self.status
            .failure
            .record("read", &io::Error::other(reason));
    }

    /// Returns the first failure, if there was one.
    pub fn check_failure(&self) -> io::Result<()> {
        self.status.failure.check()
    }

    /// Queues a small batch. It is not readable yet on return. If the write fails, all later waiters get the error.
    ///
    /// # Errors
    /// If the disk has failed before.
    pub fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        self.write_then(batch.clone(), || (), None)
    }

    /// Like [`Self::write`]. Calls `on_written` once the batch is readable, or drops it if the write fails. Treats `waiter`
    /// like [`Self::on_durable`], but wakes the disk thread only once.
    pub fn write_then(
        &self,
        batch: WriteBatch,
        on_written: impl FnOnce() + Send + 'static,
        waiter: Option<SyncCallback>,
    ) -> io::Result<()> {
        self.check_failure()?;
        let (engine, status) = (Arc::clone(&self.engine), Arc::clone(&self.status));
        let write = move || {
            // No write may follow a failed one, which would leave a gap.
            if status.failure.check().is_ok() {
                match engine.write(&batch) {
                    Ok(()) => on_written(),
                    Err(error) => drop(status.failure.record("write", &error)),
                }
            }
        };
        self.submit(write, waiter);
        Ok(())
    }

    /// Runs short work on the disk thread, after all earlier writes.
    pub fn run_in_order<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> PendingResult<T> {
        let (deliver, result) = PendingResult::new();
        let status = Arc::clone(&self.status);
        let job = move || deliver(status.failure.check().and_then(|()| work()));
        self.submit(job, None);
        result
    }

    /// Runs `job` on a thread of its own, with a view that has all earlier writes and no later one.
    pub fn spawn_with_view(&self, job: SnapshotJob) -> PendingResult<()> {
        let engine = Arc::clone(&self.engine);
        self.run_in_order(move || engine.spawn_with_snapshot(job))
    }

    /// Runs [`Engine::check_files`] on the disk thread, and records its failure.
    pub fn check_files(&self) -> PendingResult<()> {
        let (engine, status) = (Arc::clone(&self.engine), Arc::clone(&self.status));
        self.run_in_order(move || {
            engine
                .check_files()
                .map_err(|error| status.failure.record("file check", &error))
        })
    }

    /// Calls `waiter` like [`Syncer::when_durable`]. After a failed write, every waiter gets an error.
    pub fn on_durable(&self, waiter: impl FnOnce(io::Result<()>) + Send + 'static) {
        self.syncer.when_durable(self.track_sync(Box::new(waiter)));
    }

    /// Waits until all writes that were queued before this call are durable.
    pub async fn wait_until_durable(&self) -> io::Result<()> {
        let (deliver, result) = PendingResult::new();
        self.on_durable(deliver);
        result.wait().await
    }

    fn submit(&self, job: impl FnOnce() + Send + 'static, waiter: Option<SyncCallback>) {
        let status = Arc::clone(&self.status);
        status.meter().on_write_queued(status.clock.now());
        let job = move || {
            job();
            status.meter().on_written(status.clock.now());
        };
        let waiter = waiter.map(|waiter| self.track_sync(waiter));
        self.syncer.submit(Box::new(job), waiter);
    }

    fn track_sync(&self, waiter: SyncCallback) -> SyncCallback {
        let status = Arc::clone(&self.status);
        status.meter().on_sync_queued(status.clock.now());
        Box::new(move |synced| {
            status.meter().on_synced(status.clock.now());
            let synced = synced.map_err(|error| status.failure.record("fsync", &error));
            waiter(synced.and_then(|()| status.failure.check()));
        })
    }
}

/// The reason of the first failure; it never changes.
struct FirstFailure(watch::Sender<Option<Arc<str>>>);

impl FirstFailure {
    fn check(&self) -> io::Result<()> {
        match &*self.0.borrow() {
            None => Ok(()),
            Some(reason) => Err(io::Error::other(reason.to_string())),
        }
    }

    /// Logs and stores the failure if it is the first; returns the error for the caller.
    fn record(&self, operation: &str, error: &io::Error) -> io::Error {
        let reason = format!(
            "storage: {operation} failed: {error}. The node stops, because only a restart shows what is on its disk"
        );
        let is_first = self.0.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert_with(|| reason.as_str().into());
            is_first
        });
        if is_first {
            tracing::error!(operation, %error, "storage failed");
        }
        io::Error::new(error.kind(), reason)
    }
}
