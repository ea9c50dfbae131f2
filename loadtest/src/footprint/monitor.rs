//! Samples the anonymous memory of the processes in cgroups, on a thread that the flood cannot delay.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use crate::measure::usage;
use crate::peers::cgroup::Cgroup;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// The cgroups of one role: all sidecars, or all nodes.
#[derive(Default)]
struct Watched {
    cgroups: Vec<Arc<Cgroup>>,
    peak_mb: f64,
}

pub struct Monitor {
    watched: Arc<Mutex<Watched>>,
    /// The thread ends when the sender is dropped.
    thread: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl Monitor {
    pub fn start() -> Self {
        let watched = Arc::<Mutex<Watched>>::default();
        let (sender, stopped) = sync_channel(0);
        let shared = Arc::clone(&watched);
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                shared.lock().sample();
            }
        });
        Self {
            watched,
            thread: Some((sender, thread)),
        }
    }

    /// The cgroup stays until the monitor is dropped.
    pub fn watch(&self, cgroup: Cgroup) -> Arc<Cgroup> {
        let cgroup = Arc::new(cgroup);
        self.watched.lock().cgroups.push(Arc::clone(&cgroup));
        cgroup
    }

    pub fn kills(&self) -> usize {
        self.watched
            .lock()
            .cgroups
            .iter()
            .map(|cgroup| cgroup.kills())
            .sum()
    }

    pub fn running(&self) -> usize {
        self.watched
            .lock()
            .cgroups
            .iter()
            .map(|cgroup| cgroup.pids().len())
            .sum()
    }

    /// The memory of the largest process now.
    pub fn current_mb(&self) -> f64 {
        self.watched.lock().sample()
    }

    /// The greatest memory of one process since the previous call.
    pub fn take_peak_mb(&self) -> f64 {
        let mut watched = self.watched.lock();
        watched.sample();
        std::mem::take(&mut watched.peak_mb)
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.thread.take() {
            drop(sender);
            if thread.join().is_err() {
                eprintln!("the thread that samples memory has panicked");
            }
        }
    }
}

impl Watched {
    fn sample(&mut self) -> f64 {
        let pids = self.cgroups.iter().flat_map(|cgroup| cgroup.pids());
        let largest = pids.map(usage::heap_mb).fold(0.0, f64::max);
        self.peak_mb = self.peak_mb.max(largest);
        largest
    }
}
