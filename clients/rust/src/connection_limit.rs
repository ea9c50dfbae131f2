//! Limits the connections of one kind of request that comes in bursts. No such request waits for a lock.

use std::future::Future;
use std::sync::{Arc, LazyLock};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::{open_files, LockError};

const ASSUMED_FILES_MAX: usize = 1_024;

static FILES_MAX: LazyLock<usize> = LazyLock::new(|| open_files::limit().unwrap_or(ASSUMED_FILES_MAX));

#[derive(Debug)]
pub(crate) struct ConnectionLimit {
    slots: Arc<Semaphore>,
    size: usize,
}

impl ConnectionLimit {
    /// Allows a quarter of the process's files, but at most `size_max`.
    pub(crate) fn new(size_max: usize) -> Self {
        let size = (*FILES_MAX / 4).clamp(1, size_max);
        Self { slots: Arc::new(Semaphore::new(size)), size }
    }

    /// The sidecar lets half of this number wait, which is a few less than half of the slots. So waiting requests fill neither
    /// half of [`Self::run`]: a new task does not run while its worker blocks on the call.
    pub(crate) fn stated_size(&self) -> usize {
        self.size.saturating_sub(16).max(self.size / 2)
    }

    pub(crate) fn is_reached(&self) -> bool {
        self.slots.available_permits() == 0
    }

    /// Runs requests in their order of arrival. Dropping the future drops the request.
    ///
    /// An app may stop polling its calls, as in the body of a loop over `FuturesUnordered`, and these must not keep all slots.
    /// So only half of the slots are used in the caller's task, which is faster, and the others in tasks of their own.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        request: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, LockError> {
        let slot = self.slots.try_acquire().ok().filter(|_| self.slots.available_permits() > self.size / 2);
        if let Some(_slot) = slot {
            return Ok(request.await);
        }
        let (slots, mut task) = (self.slots.clone(), JoinSet::new());
        task.spawn(async move {
            let _slot = slots.acquire().await;
            request.await
        });
        task.join_next().await.and_then(Result::ok).ok_or_else(LockError::runtime_ended)
    }
}
