//! Writes to the disk, and the thread that makes them durable: one fsync serves all callers that arrived during the
//! previous one. After a failed write or fsync, the disk counts as failed until the process restarts.

use std::io;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::JoinHandle;

use tokio::sync::{oneshot, watch};

use super::disk_delay::{DelayMeter, DiskDelay};
use sidelock_platform::clock::{BootClock, Clock, SharedClock};
use sidelock_platform::storage_engine::{Engine, SyncCallback, Syncer, WriteBatch};
use sidelock_telemetry::core_metrics::CoreMetrics;

/// Callers that can wait for the next fsync; further ones block until the current fsync ends.
const WAITERS_MAX: usize = 4096;

/// Metrics of the disk, once they are set.
pub(crate) type MetricsSlot = Arc<OnceLock<Arc<CoreMetrics>>>;

/// Writes to the engine, and remembers the first failure.
pub(crate) struct DurableWriter {
    engine: Arc<dyn Engine>,
    syncer: Arc<dyn Syncer>,
    failure: Arc<FirstFailure>,
    clock: SharedClock,
    meter: Arc<Mutex<DelayMeter>>,
}

impl DurableWriter {
    /// `syncer` makes the writes of `engine` durable.
    pub fn new(engine: Arc<dyn Engine>, syncer: Arc<dyn Syncer>, clock: SharedClock) -> Self {
        Self {
            engine,
            syncer,
            failure: Arc::new(FirstFailure(watch::Sender::new(None))),
            clock,
            meter: Arc::default(),
        }
    }

    pub fn delay(&self) -> DiskDelay {
        lock(&self.meter).delay(self.clock.now())
    }

    pub fn engine(&self) -> &dyn Engine {
        &*self.engine
    }

    /// Becomes `Some(reason)` after the first failure.
    pub fn watch_failure(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.failure.0.subscribe()
    }

    /// Records a failure that was found while reading.
    pub fn record_failure(&self, reason: &str) {
        self.failure.record("read", &io::Error::other(reason));
    }

    /// Returns the first failure, if there was one.
    pub fn check_failure(&self) -> io::Result<()> {
        self.failure.check()
    }

    /// Writes a batch. It is readable on return, but not durable yet.
    pub fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        self.failure.check()?;
        self.engine
            .write(batch)
            .map_err(|error| self.failure.record("write", &error))
    }

    /// Calls `waiter` like [`Syncer::when_durable`]. After a failed write, every waiter gets an error.
    pub fn on_durable(&self, waiter: impl FnOnce(io::Result<()>) + Send + 'static) {
        let failure = Arc::clone(&self.failure);
        let (meter, clock) = (Arc::clone(&self.meter), Arc::clone(&self.clock));
        lock(&meter).on_submitted(clock.now());
        self.syncer.when_durable(Box::new(move |synced| {
            lock(&meter).on_synced(clock.now());
            let synced = synced.map_err(|error| failure.record("fsync", &error));
            waiter(synced.and_then(|()| failure.check()));
        }));
    }

    /// Waits until all writes that returned before this call are durable.
    pub async fn wait_until_durable(&self) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.on_durable(move |result| {
            // The caller may have stopped waiting.
            sender.send(result).ok();
        });
        receiver.await.map_err(io::Error::other)?
    }
}

fn lock(meter: &Mutex<DelayMeter>) -> MutexGuard<'_, DelayMeter> {
    meter.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The thread that calls fsync.
pub(crate) struct SyncThread {
    /// `Some` until dropped.
    queue: Option<SyncSender<SyncCallback>>,
    thread: Option<JoinHandle<()>>,
}

impl SyncThread {
    pub fn start(engine: Arc<dyn Engine>, metrics: MetricsSlot) -> io::Result<Self> {
        let (queue, waiters) = mpsc::sync_channel(WAITERS_MAX);
        let thread = std::thread::Builder::new().name("sidelock-flush".into());
        let thread = thread.spawn(move || run_sync_loop(&*engine, &metrics, &waiters))?;
        Ok(Self {
            queue: Some(queue),
            thread: Some(thread),
        })
    }
}

impl Syncer for SyncThread {
    /// Blocks while [`WAITERS_MAX`] callers wait.
    fn when_durable(&self, waiter: SyncCallback) {
        let queue = self.queue.as_ref().expect("the queue exists until drop");
        if let Err(mpsc::SendError(waiter)) = queue.send(waiter) {
            waiter(Err(io::Error::other("the fsync thread has stopped")));
        }
    }
}

impl Drop for SyncThread {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("fsync thread panicked");
        }
    }
}

fn run_sync_loop(engine: &dyn Engine, metrics: &MetricsSlot, waiters: &Receiver<SyncCallback>) {
    let mut batch = Vec::new();
    let mut result = Ok(());
    while let Ok(first) = waiters.recv() {
        batch.push(first);
        // At most one full queue: later callers wait for the next fsync.
        batch.extend(waiters.try_iter().take(WAITERS_MAX));
        let started = BootClock.now();
        // After a failure there is no further fsync: the kernel may have dropped the data and would report success.
        result = result.and_then(|()| engine.sync());
        if let Some(metrics) = metrics.get() {
            metrics.record_sync(BootClock.now().since(started));
        }
        for waiter in batch.drain(..) {
            waiter(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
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
