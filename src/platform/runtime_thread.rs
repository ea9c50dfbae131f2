//! A tokio runtime on a thread of its own, and the priority of threads.

use std::io;
use std::pin::{Pin, pin};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::getpriority_process;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use super::os::{OperatingSystem as _, Os};

/// Time for a thread to end. It needs more only while a disk hangs, which must not keep the process from exiting.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// Halves a thread's share of a busy processor. With a greater step, other processes of the machine could starve it.
pub const NICE_STEP: i32 = 3;

/// The thread has the priority of the one that starts it. Dropping this drops all tasks, and waits for the thread.
#[derive(Debug)]
pub struct RuntimeThread {
    handle: Handle,
    /// `Some` until dropped.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    /// Closes when the runtime is gone.
    progress: Mutex<mpsc::Receiver<io::Result<Handle>>>,
}

impl RuntimeThread {
    /// Linux shows the first 15 bytes of `name`.
    ///
    /// # Errors
    /// If the system refuses a thread or a file descriptor.
    pub fn start(name: &str) -> io::Result<Self> {
        let (report, progress) = mpsc::sync_channel(1);
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name(name.to_owned());
        let thread = thread.spawn(move || run(&report, stopped))?;
        Ok(Self {
            handle: progress.recv().map_err(io::Error::other)??,
            running: Some((stop, thread)),
            progress: Mutex::new(progress),
        })
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }
}

fn run(report: &mpsc::SyncSender<io::Result<Handle>>, stopped: oneshot::Receiver<()>) {
    match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            report.send(Ok(runtime.handle().clone())).ok();
            runtime.block_on(stopped).ok();
        }
        Err(error) => drop(report.send(Err(error))),
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.running.take() else {
            return;
        };
        drop(stop);
        let progress = self.progress.get_mut();
        if let Err(mpsc::RecvTimeoutError::Timeout) = progress.recv_timeout(END_TIMEOUT) {
            let thread = thread.thread().name();
            tracing::warn!(thread, "thread did not end in time");
        } else {
            thread.join().ok(); // the panic hook has reported a panic
        }
    }
}

/// As [`Runtime::block_on`]. The loop that runs the tasks of a runtime with one thread is generic over the future. This way, it
/// is compiled here and not with the caller, which may not be optimised.
pub fn block_on<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    #[inline(never)]
    fn run_tasks(runtime: &Runtime, future: Pin<&mut dyn Future<Output = ()>>) {
        runtime.block_on(future);
    }
    let (future, mut output) = (pin!(future), None);
    run_tasks(runtime, pin!(async { output = Some(future.await) }));
    output.expect("the future has completed")
}

/// Returns a function that gives its calling thread a lower priority than the current thread has. Lowering needs no
/// privilege, unlike raising. Threads inherit the priority, so the function sets it and does not add to it.
pub fn lower_priority() -> impl Fn() + Send + Sync + 'static {
    let lower = getpriority_process(None).map(|nice| nice + NICE_STEP);
    move || {
        if let Err(error) = lower
            .map_err(io::Error::from)
            .and_then(Os::set_thread_priority)
        {
            tracing::debug!(%error, "cannot lower the priority of a thread");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn dropping_the_thread_drops_its_tasks() {
        let thread = RuntimeThread::start("test-runtime").unwrap();
        let name = async { thread::current().name().map(str::to_owned) };
        let name = thread.handle().spawn(name).await.unwrap();
        assert_eq!(name.as_deref(), Some("test-runtime"));
        let resource = Arc::new(());
        let held = Arc::clone(&resource);
        thread.handle().spawn(async move {
            std::future::pending::<()>().await;
            drop(held);
        });
        drop(thread);
        assert_eq!(Arc::strong_count(&resource), 1);
    }

    #[test]
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn a_lower_priority_is_for_one_thread_and_does_not_add_up() {
        let own = getpriority_process(None).unwrap();
        let lower = lower_priority();
        let other = thread::spawn(move || {
            lower();
            lower();
            getpriority_process(None).unwrap()
        });
        assert_eq!(other.join().unwrap(), (own + NICE_STEP).min(19));
        assert_eq!(getpriority_process(None).unwrap(), own);
    }
}
