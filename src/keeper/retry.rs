//! Repeats steps that fail, and logs each cause once.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use sidelock_admin_client::exit::{self, Failure};
use sidelock_config::duration::HumanDuration;
use sidelock_platform::clock::{BootClock, Clock, Instant};

/// Logs the problems of a step that is repeated, unless they stay the same.
#[derive(Default)]
pub struct ProblemLog {
    last: Option<String>,
}

impl ProblemLog {
    /// Returns the value of a step that has succeeded.
    pub fn record<T>(&mut self, problem: &str, result: Result<T, Failure>) -> Option<T> {
        let cause = result.as_ref().err().map(|it| it.message.clone());
        if let Some(cause) = cause.as_ref().filter(|_| cause != self.last) {
            tracing::warn!(cause, "{problem}");
        }
        self.last = cause;
        result.ok()
    }
}

/// The time that all steps of a command have together.
pub struct Deadline {
    at: Instant,
    total: Duration,
    pause: Duration,
}

impl Deadline {
    pub fn new(total: Duration, pause: Duration) -> Self {
        let at = BootClock.now() + total;
        Self { at, total, pause }
    }

    /// Repeats a step until it succeeds. Wrong input and the deadline end it with `problem` and the last cause.
    pub async fn retry<T>(
        &self,
        problem: &str,
        mut step: impl AsyncFnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut log = ProblemLog::default();
        let attempts = async {
            loop {
                match step().await {
                    Err(failure) if failure.exit_code == exit::USAGE => {
                        return Err(Failure::usage(format!("{problem}: {}", failure.message)));
                    }
                    result => match log.record(problem, result) {
                        Some(value) => return Ok(value),
                        None => sleep(self.pause).await,
                    },
                }
            }
        };
        let result = timeout(self.at.since(BootClock.now()), attempts).await;
        result.unwrap_or_else(|_elapsed| {
            let cause = log.last.as_deref().unwrap_or("no answer");
            let total = HumanDuration(self.total);
            Err(Failure::unavailable(format!(
                "{problem}: {cause} (gave up after {total})"
            )))
        })
    }
}
