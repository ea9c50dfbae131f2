//! Timers that count real time, as the sidecar does, also while an app's test has paused tokio's clock.
//!
//! A paused clock skips to the next timer whenever its runtime waits for a socket, so every request would time out.

use std::future::Future;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::race::race;

/// See [`response_timeout`].
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// The time of a [`timeout`] is over.
pub(crate) struct Elapsed;

pub(crate) fn timeout<T>(time: Duration, future: impl Future<Output = T>) -> impl Future<Output = Result<T, Elapsed>> {
    // Boxed, because each level of async code around it doubles its size, until nested blocks overflow the stack.
    let future = Box::pin(future);
    race(async { Ok(future.await) }, async move {
        sleep(time).await;
        Err(Elapsed)
    })
}

/// As [`timeout`], but a timer that fires late adds that time. A process that was frozen or busy gets its timers before it has
/// read its sockets, and before the keeper's thread has read the stream.
pub(crate) fn response_timeout<T>(
    time: Duration,
    response: impl Future<Output = T>,
) -> impl Future<Output = Result<T, Elapsed>> {
    let response = Box::pin(response);
    race(async { Ok(response.await) }, async move {
        let began = Instant::now();
        sleep(time).await;
        sleep(began.elapsed().saturating_sub(time).min(CATCH_UP_MAX)).await;
        Err(Elapsed)
    })
}

pub(crate) async fn sleep(time: Duration) {
    let began = Instant::now();
    // Only a fake lock has no runtime.
    if tokio::runtime::Handle::try_current().is_ok() && !is_paused() {
        tokio::time::sleep(time).await; // ends early if the clock is paused meanwhile
    }
    let left = time.saturating_sub(began.elapsed());
    if !left.is_zero() {
        sleep_in_thread(left).await;
    }
}

/// Whether real time passes while tokio's does not. A coarse clock can hide that.
fn is_paused() -> bool {
    let before = tokio::time::Instant::now();
    Instant::now() < Instant::now() && tokio::time::Instant::now() == before
}

/// Only tests get here, so a thread for each timer is cheap enough. It ends with the future.
async fn sleep_in_thread(time: Duration) {
    let ((_alive, dropped), (ring, rung)) = (mpsc::channel::<()>(), oneshot::channel());
    let timer = thread::Builder::new().name("sidelock-timer".into()).spawn(move || {
        dropped.recv_timeout(time).ok();
        ring.send(()).ok();
    });
    match timer {
        Ok(_) => drop(rung.await),
        Err(_) => tokio::time::sleep(time).await,
    }
}
