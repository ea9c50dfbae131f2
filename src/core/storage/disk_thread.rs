//! The thread that writes to the disk and syncs it. One fsync serves all writes that arrived during the previous one.

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use sidelock_platform::clock::{BootClock, Clock};
use sidelock_platform::storage_engine::{BackgroundJob, Engine, SyncCallback, Syncer};
use sidelock_telemetry::metrics::core_metrics::CoreMetrics;

/// Requests before one fsync. Later ones wait for the next.
const ROUND_REQUESTS_MAX: usize = 4096;
/// Time for the last writes. A process with a hung disk must still be able to end; its writes were never acknowledged.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);

/// Metrics of the disk, once they are set.
pub(crate) type MetricsSlot = Arc<OnceLock<Arc<CoreMetrics>>>;

type Request = (Option<BackgroundJob>, Option<SyncCallback>);

pub(crate) struct DiskThread {
    /// `Some` until dropped. Its senders bound it: see [`super::durable_writer::WriteBudget`].
    queue: Option<Sender<Request>>,
    /// Disconnects when the thread has let go of the engine.
    ended: Mutex<Receiver<()>>,
}

impl DiskThread {
    pub fn start(engine: Arc<dyn Engine>, metrics: MetricsSlot) -> io::Result<Self> {
        let (queue, requests) = mpsc::channel();
        let (running, ended) = mpsc::channel();
        let thread = std::thread::Builder::new().name("sidelock-flush".into());
        thread.spawn(move || {
            serve(&*engine, &metrics, &requests);
            drop(engine);
            drop(running);
        })?;
        Ok(Self {
            queue: Some(queue),
            ended: Mutex::new(ended),
        })
    }

    fn send(&self, request: Request) {
        let queue = self.queue.as_ref().expect("the queue exists until drop");
        if let Err(mpsc::SendError((_, Some(waiter)))) = queue.send(request) {
            waiter(Err(io::Error::other("the disk thread has stopped")));
        }
    }
}

impl Syncer for DiskThread {
    fn when_durable(&self, waiter: SyncCallback) {
        self.send((None, Some(waiter)));
    }

    fn submit(&self, job: BackgroundJob, waiter: Option<SyncCallback>) {
        self.send((Some(job), waiter));
    }
}

impl Drop for DiskThread {
    fn drop(&mut self) {
        self.queue = None;
        if self.ended.get_mut().recv_timeout(STOP_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("stopping although the disk has not finished its writes");
        }
    }
}

fn serve(engine: &dyn Engine, metrics: &MetricsSlot, requests: &Receiver<Request>) {
    let mut waiters = Vec::new();
    let mut result = Ok(());
    let mut round = Vec::new();
    while let Ok(first) = requests.recv() {
        // Fixed before the first write: with slow writes, new requests would otherwise put off the fsync again and again.
        round.push(first);
        round.extend(requests.try_iter().take(ROUND_REQUESTS_MAX));
        for (job, waiter) in round.drain(..) {
            if let Some(job) = job {
                job();
            }
            waiters.extend(waiter);
        }
        if waiters.is_empty() {
            continue;
        }
        let started = BootClock.now();
        // After a failure there is no further fsync: the kernel may have dropped the data and would report success.
        result = result.and_then(|()| engine.sync());
        if let Some(metrics) = metrics.get() {
            metrics.record_sync(BootClock.now().since(started));
        }
        for waiter in waiters.drain(..) {
            waiter(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
    }
}
