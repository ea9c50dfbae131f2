//! The signals that stop a server: SIGTERM and SIGINT.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::exit::{FAILED, Failure, OK};
use crate::table::duration::millis;

const SIGTERM_EXIT_CODE: u8 = 128 + 15;
/// The exit code of a process that SIGINT has ended.
pub const SIGINT_EXIT_CODE: u8 = 128 + 2;

pub struct ShutdownSignals {
    sigterm: Signal,
    sigint: Signal,
}

impl ShutdownSignals {
    /// Installs the handlers. From now on, the signals no longer end the process.
    pub fn new() -> Result<Self, Failure> {
        let install = |kind| signal(kind).map_err(|error| Failure::new(FAILED, error));
        Ok(Self {
            sigterm: install(SignalKind::terminate())?,
            sigint: install(SignalKind::interrupt())?,
        })
    }

    /// Also ignores SIGHUP. Tools send it to make a server reload its files, which ours do by themselves.
    pub fn ignoring_hangup() -> Result<Self, Failure> {
        // The handler stays installed when the stream is dropped.
        drop(signal(SignalKind::hangup()).map_err(|error| Failure::new(FAILED, error))?);
        Self::new()
    }

    /// Waits for the next signal. Returns the exit code of a process that this signal has ended.
    pub async fn next(&mut self) -> u8 {
        tokio::select! {
            _ = self.sigterm.recv() => SIGTERM_EXIT_CODE,
            _ = self.sigint.recv() => SIGINT_EXIT_CODE,
        }
    }

    /// Waits for the next signal. After SIGTERM, also waits until `delay` has passed or another signal arrives.
    pub async fn next_with_delay(&mut self, delay: Duration) {
        if self.next().await == SIGTERM_EXIT_CODE && !delay.is_zero() {
            let delay_ms = millis(delay);
            tracing::info!(delay_ms, "SIGTERM received: serving until the drain begins");
            tokio::time::timeout(delay, self.next()).await.ok();
        }
    }

    /// Runs `shutdown` to its end, or until the next signal. Returns the exit code.
    pub async fn run_shutdown(&mut self, shutdown: impl Future<Output = ()>) -> u8 {
        tokio::select! {
            () = shutdown => OK,
            code = self.next() => {
                tracing::warn!("second signal received: stopping at once");
                code
            }
        }
    }
}
