//! A thread that runs none of the app's code, so that the app cannot delay a renewal.

use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{oneshot, watch};

use crate::race::race;
use crate::real_time::timeout;

/// How long the thread outlives the app's runtime, to cancel the calls that the shutdown has dropped.
const CANCELLATIONS_MAX: Duration = Duration::from_secs(1);

/// Delays the end of the thread; see [`CANCELLATIONS_MAX`].
pub(crate) type CallGuard = watch::Receiver<()>;

/// Drops its tasks and ends when this value is dropped, or when the app's runtime shuts down.
pub(crate) struct KeeperThread {
    pub(crate) runtime: Handle,
    calls: watch::Sender<()>,
    _owner: oneshot::Sender<()>,
}

impl KeeperThread {
    /// `end_claims` runs as soon as the app's runtime has ended. It runs again before the tasks and their streams are dropped,
    /// because another runtime may have taken a lock meanwhile.
    pub(crate) fn start(app: &Handle, end_claims: impl Fn() + Send + 'static) -> io::Result<Self> {
        let ((owner, owner_dropped), (mut app_alive, app_ended)) = (oneshot::channel(), oneshot::channel::<()>());
        // The runtime follows the thread: a failed spawn would drop it here, which panics in async code.
        let (send_runtime, runtime) = mpsc::channel::<Runtime>();
        let calls = watch::Sender::new(());
        let open_calls = calls.clone();
        thread::Builder::new().name("sidelock-keeper".into()).spawn(move || {
            if let Ok(runtime) = runtime.recv() {
                runtime.block_on(race(owner_dropped, app_ended)).ok();
                end_claims();
                runtime.block_on(timeout(CANCELLATIONS_MAX, open_calls.closed())).ok();
                end_claims();
            }
        })?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        send_runtime.send(runtime).expect("the thread waits for its runtime");
        // A shutdown drops this task, but a blocked runtime keeps it. It has no timer that would advance a paused clock.
        app.spawn(async move { app_alive.closed().await });
        Ok(Self { runtime: handle, calls, _owner: owner })
    }

    pub(crate) fn begin_call(&self) -> CallGuard {
        self.calls.subscribe()
    }
}
