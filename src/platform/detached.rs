//! Runs a call that may hang for ever, such as a write to a full pipe.

use std::io;

use tokio::sync::oneshot;

/// Runs `call` on a thread of its own. Unlike for `spawn_blocking`, the end of the process does not wait for it. Each call that
/// hangs keeps its thread, so do not repeat one after a timeout.
///
/// # Errors
/// If the system refuses a thread, or `call` panics.
pub async fn run<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    // The caller may have given up.
    std::thread::Builder::new().spawn(move || drop(sender.send(call())))?;
    result.await.map_err(io::Error::other)
}
