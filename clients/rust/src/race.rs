//! Waits for the first of two futures.

use std::future::{poll_fn, Future};
use std::pin::pin;
use std::task::Poll;

/// The result of the future that is ready first. `tokio::select!` would make apps compile tokio's macros.
pub(crate) async fn race<T>(preferred: impl Future<Output = T>, other: impl Future<Output = T>) -> T {
    let (mut preferred, mut other) = (pin!(preferred), pin!(other));
    poll_fn(|context| match preferred.as_mut().poll(context) {
        Poll::Pending => other.as_mut().poll(context),
        ready => ready,
    })
    .await
}
