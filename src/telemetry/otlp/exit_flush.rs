//! Lets exporters send what they still have before the process ends.

use std::sync::LazyLock;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::spans::traces;

/// For all signals together. Kubernetes gives a whole pod 30 s by default.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

static EXPORTERS: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);
static EXITING: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

/// Runs an exporter in a task of its own, and never returns. The token is cancelled when this future is dropped or the
/// process ends. The exporter must then send the rest and return.
pub async fn run_exporter<F>(exporter: impl FnOnce(CancellationToken) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let stopping = EXITING.child_token();
    EXPORTERS.spawn(exporter(stopping.clone()));
    let _guard = stopping.drop_guard();
    std::future::pending().await
}

/// Sends the remaining spans, metrics and log records.
pub async fn flush() {
    EXITING.cancel();
    EXPORTERS.spawn_blocking(|| traces::shutdown(FLUSH_TIMEOUT));
    EXPORTERS.close();
    let flushed = tokio::time::timeout(FLUSH_TIMEOUT, EXPORTERS.wait());
    if flushed.await.is_err() {
        tracing::warn!("stopping before the collector has accepted all telemetry");
    }
}
